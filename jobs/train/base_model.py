"""Find the base model of a training, and check that it is compatible with the recipe's tokenizers.

A base is a nextscale model from outside the recipe that a training starts from. The checks read only
configurations, file headers and codebooks.

Shapes: V number of codes, C width of a codebook row.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import INPUTS, Manifest, find_manifest
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.common.models.resolve import find_export, resolve
from nextscale.jobs.common.models.settings import Model
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.exported import LORA_WEIGHTS
from nextscale.model.exports.folders import require_model_format
from nextscale.model.exports.loading import require_match
from nextscale.model.exports.resolve import Export
from nextscale.model.exports.stored import StoredTensors
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import PIN, local_folder
from nextscale.model.meta_init import init_on_meta
from nextscale.model.text import TextTokenizer, same_ids
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.tokenizer.quantizer import SharedQuantizer
from nextscale.model.transformer.config import TransformerConfig

MIN_CODEBOOK_LIKENESS = 0.9
"""The minimum mean cosine similarity of two codebooks for their codes to count as having the same meaning.

After 60 further steps at a learning rate of 2e-3, the builtin tokenizer has a similarity of 0.999 with its
initial codebook, and decodes the old codes as well as its own. A newly initialised codebook has about 0, with
any seed.
"""

MIN_LIKENESS = 0.3
"""The minimum mean cosine similarity between a transformer's code embeddings and its tokenizer's codebook.

The embeddings are initialised as a copy of the codebook. The builtin model has a similarity of 0.84 after
20,000 steps. With an unrelated codebook, the similarity is about 0.
"""

_FIX = "Use an earlier stage, `builtin`, or a nextscale model: a folder or a name on Hugging Face"


@dataclass(frozen=True)
class Base:
    """A nextscale model from outside the recipe, which a setting names as a training's initial weights."""

    setting: str
    name: str
    """The model's name as written in the recipe."""
    transformer: str
    """The location of the transformer's files: a local folder, or the output of a finished training."""
    export: Export | None = None
    """The exported model that contains the transformer, or None if it is not part of an export."""

    @cached_property
    def config(self) -> TransformerConfig:
        """The configuration of the base model's transformer.

        Raises:
            UserError: the folder does not hold a nextscale transformer.
        """
        with blame_setting(self.setting, _FIX):
            return _read_config(self.transformer, TransformerConfig.load)

    def require_tokenizers(self, model: Model, sizes: TokenizerConfig, tokenizer: str | None) -> None:
        """Check that the base model was trained with the recipe's text tokenizer and image tokenizer.

        Args:
            model: the recipe's `model` section.
            sizes: the configuration of the recipe's image tokenizer.
            tokenizer: the image tokenizer's folder or finished output, or None if it does not exist yet.

        Raises:
            UserError: a tokenizer differs. The message says which, and how to use the base model's own.
        """
        text, config = load_text(model.text_tokenizer), self.config
        if not self._has_text(text):
            what = f"{self.name} was trained with a different text tokenizer"
            raise UserError(what, self.setting, f"Set model.text_tokenizer to {self._source}")
        widths = sizes.codebook_width, sizes.pixel_width
        same_width = config.codebook_width in widths or self.has_semantic_codes_unlike(sizes)
        same_sizes = config.codebook_size == sizes.codebook_size and same_width
        with blame_setting(self.setting, "Export or download the model again"):
            if not same_sizes or (tokenizer and not self._has_codes(tokenizer)):
                raise UserError(
                    f"{self.name} was trained with a different image tokenizer",
                    self.setting,
                    self.tokenizer_fix,
                )
        require_match(self.name, config, text, sizes.codebook_size)

    def has_semantic_codes_unlike(self, sizes: TokenizerConfig) -> bool:
        """Return whether the base model's codes have a semantic half that the given tokenizer lacks.

        Such a tokenizer may be the pixel branch of the base model's tokenizer. The model can continue
        training with that branch alone.
        """
        return not sizes.semantic_width and sizes.pixel_width < self.config.codebook_width

    def require_inputs(self, model: Model) -> None:
        """Check that the recipe's `input_features` is either the base model's value or the default.

        With the default, the base model keeps its own value.

        Raises:
            UserError: the recipe requests other input features, which fine-tuning cannot change.
        """
        own = self.config.input_features
        if model.input_features not in (own, Model.model_fields["input_features"].default):
            what = f"{self.name} was trained on {own} inputs, which fine-tuning cannot change"
            raise UserError(what, "model.input_features", f"Set it to {own}")

    @property
    def tokenizer_fix(self) -> str:
        """The advice, for error messages, on how to train with the base model's own image tokenizer."""
        return f"Set tokenizer.pretrained to {self._source}"

    @property
    def _source(self) -> str:
        """The name that error messages give for the model whose tokenizers the recipe should use.

        It is the name of the export that contains the base model. Without an export, it is the phrase "the
        one that it was trained with".
        """
        return (
            re.sub(r"/transformer/?(?=@|$)", "", self.name)
            if self.export
            else "the one that it was trained with"
        )

    @cached_property
    def _manifest(self) -> Manifest | None:
        """The manifest of the training that produced the base model, or None if the model is not in a home.

        For an exported checkpoint, it is the manifest of the training that the checkpoint belongs to.
        """
        return find_manifest(self.transformer.partition("/exports/step-")[0])

    def _has_text(self, text: TextTokenizer) -> bool:
        recorded = self._manifest.metadata.get("text_tokenizer") if self._manifest else None
        if name := self.export.settings.text_tokenizer if self.export else recorded:
            with suppress(UserError):  # the tokenizer may exist only on the machine that trained the model
                return same_ids(text, load_text(name))
        # A bare transformer allows only one check: its end-of-document id must decode to no text.
        return self.config.end_id < text.size and not text.decode([self.config.end_id])

    def _has_codes(self, tokenizer: str) -> bool:
        """Return whether an image tokenizer's codes mean the same as those the base model was trained on.

        If the files needed for the comparison are not available locally, return True.
        """
        recorded = (
            self._manifest.metadata.get(INPUTS, {}).get("tokenizer/joint", ()) if self._manifest else ()
        )
        made, ours_VC = find_manifest(tokenizer), _read_codebook(tokenizer)
        if ours_VC is None or (made and made.hash in recorded):
            return True
        if self.export and (theirs_VC := _read_codebook(f"{self.export.folder}/joint")) is not None:
            return _mean_cosine(ours_VC, theirs_VC) >= MIN_CODEBOOK_LIKENESS
        embeddings_VC = _open_weights(self.transformer).get("visual.codebook.weight")
        return embeddings_VC is None or _mean_cosine(ours_VC, embeddings_VC) >= MIN_LIKENESS


def find_base(setting: str, name: str, weights: bool = True) -> Base:
    """Find the base model that a recipe setting names.

    The name may refer to an export, an export's `transformer/` folder, a bare transformer, or the output of a
    training.

    Args:
        weights: whether to download the weights. A local LoRA is merged with its base in either case.

    Raises:
        UserError: the model does not exist, or its files are incomplete.
    """
    with blame_setting(setting, _FIX):
        found = resolve(name)
        if isinstance(found, Export) and found.part not in ("", "transformer"):
            raise ValueError(f"{name} is no transformer")
        # A LoRA cannot be checked until it is merged with its base.
        if weights or Path(found.folder, LORA_WEIGHTS).is_file():
            found = found.with_weights()
    export = found if isinstance(found, Export) else None
    return Base(setting, name.partition(PIN)[0], found.transformer, export)


def base_of(stage_name: str, start_from: str | None, model: Model, weights: bool = True) -> Base | None:
    """Return the base model of a stage that does not continue an earlier stage of the recipe.

    Return None if the stage starts from random weights or from a language model.

    Raises:
        UserError: the model does not exist, or its files are incomplete.
    """
    if start_from:
        return find_base(f"stages.{stage_name}.start_from", start_from, weights)
    with blame_setting("model.pretrained", "Check the name"):
        is_ours = model.pretrained and find_export(model.pretrained)
    return find_base("model.pretrained", str(model.pretrained), weights) if is_ours else None


def _mean_cosine(one_VC: Tensor, other_VC: Tensor) -> float:
    """Return the mean cosine similarity of corresponding rows of two codebooks, after centring each codebook.

    Of wider rows, only the last columns are compared: the pixel half of [semantic | pixel].
    Return 0 if the shapes still differ.
    """
    width = min(one_VC.shape[1], other_VC.shape[1])
    one_VC, other_VC = one_VC[:, -width:], other_VC[:, -width:]
    if one_VC.shape != other_VC.shape:
        return 0.0
    one_VC, other_VC = (rows.float() - rows.float().mean(0) for rows in (one_VC, other_VC))
    return float(torch.cosine_similarity(one_VC, other_VC).mean())


@torch.no_grad()
def _read_codebook(tokenizer: str) -> Tensor | None:
    """Return the codebook [V, C] of a stored tokenizer, or None if its weights have not been downloaded."""
    if not (tensors := _open_weights(tokenizer)):
        return None
    with init_on_meta():
        quantizer = SharedQuantizer(_read_config(tokenizer, TokenizerConfig.load))
    names = {name: f"quantizer.{name}" for name in quantizer.state_dict()}
    if not all(name in tensors for name in names.values()):
        raise ValueError(f"{tokenizer} has no codebook")
    quantizer.load_state_dict({name: tensors[stored] for name, stored in names.items()}, assign=True)
    return quantizer.codebook()


def _read_config[C](place: str, load: Callable[[Path], C]) -> C:
    """Read a model's configuration from a local folder or a finished output, using the function `load`."""
    if find_manifest(place) is not None:
        with model_folder(place, ".json") as folder:
            return load(folder)
    require_model_format(Path(place), place)
    try:
        return load(Path(place))
    except OSError as error:
        raise ValueError(f"{place} has no readable config.json") from error


def _open_weights(place: str) -> StoredTensors:
    """Open the weights in a local folder or finished output. The result is empty if none were downloaded."""
    if made := find_manifest(place):
        return StoredTensors([storage.join(place, path) for path in made.paths(".safetensors")])
    if files := sorted(Path(place).glob("model*.safetensors")):
        local_folder(place)  # called only because it raises an error for damaged files
    return StoredTensors([str(file) for file in files])
