"""A base: one of our models from outside the recipe that a training starts from, and whether it fits.

Only configurations, headers and codebooks are read.

Shapes: V codes, C width of a code's row.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TypeVar

import torch
from torch import Tensor

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import INPUTS, Manifest, find_manifest
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.exported import LORA_WEIGHTS
from nextscale.jobs.models.load import load_text, model_folder, require_match, require_model_format
from nextscale.jobs.models.resolve import Export, find_export, resolve
from nextscale.jobs.models.settings import Model
from nextscale.jobs.models.stored import StoredTensors
from nextscale.model.hub import PIN, local_folder
from nextscale.model.text import TextTokenizer, same_ids
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.tokenizer.quantizer import SharedQuantizer
from nextscale.model.transformer.config import TransformerConfig

C = TypeVar("C")

MIN_CODEBOOK_LIKENESS = 0.9
"""Of two tokenizers whose codes mean the same. After 60 further steps at a rate of 2e-3, the builtin one has
0.999 with its start, and decodes the old codes as well as its own. New ones have about 0, with any seed."""

MIN_LIKENESS = 0.3
"""Of a transformer's code embeddings and its tokenizer's codebook, as whose copy they started. The builtin
model has 0.84 after 20,000 steps; with another codebook, it is about 0."""

_FIX = "Use an earlier stage, `builtin`, or a nextscale model: a folder or a name on Hugging Face"


@dataclass(frozen=True)
class Base:
    """A model that a setting names."""

    setting: str
    name: str
    """As the recipe has it."""
    transformer: str
    """A local folder, or the output of a finished training."""
    export: Export | None = None
    """The exported model that it is a part of."""

    @cached_property
    def config(self) -> TransformerConfig:
        """Of its transformer.

        Raises:
            UserError: it is no transformer of ours.
        """
        with blaming(self.setting, _FIX):
            return _read_config(self.transformer, TransformerConfig.load)

    def require_tokenizers(self, model: Model, sizes: TokenizerConfig, tokenizer: str | None) -> None:
        """Refuse a model that was trained on other text ids or image codes than the recipe's.

        Args:
            model: the recipe's section.
            sizes: of the recipe's image tokenizer.
            tokenizer: its folder or finished output; None if it does not exist yet.

        Raises:
            UserError: says which tokenizer is another, and how to get the model's.
        """
        text, config = load_text(model.text_tokenizer), self.config
        if not self._has_text(text):
            what = f"{self.name} was trained with a different text tokenizer"
            raise UserError(what, self.setting, f"Set model.text_tokenizer to {self._source}")
        same_width = config.codebook_width == sizes.codebook_width or self.has_semantic_codes_unlike(sizes)
        same_sizes = config.codebook_size == sizes.codebook_size and same_width
        with blaming(self.setting, "Export or download the model again"):
            if not same_sizes or (tokenizer and not self._has_codes(tokenizer)):
                raise UserError(
                    f"{self.name} was trained with a different image tokenizer",
                    self.setting,
                    self.tokenizer_fix,
                )
        require_match(self.name, config, text, sizes.codebook_size)

    def has_semantic_codes_unlike(self, sizes: TokenizerConfig) -> bool:
        """Whether a tokenizer could be the pixel branch of the model's, which can go on with that alone."""
        return not sizes.semantic_width and sizes.pixel_width < self.config.codebook_width

    def require_inputs(self, model: Model) -> None:
        """Refuse `input_features` that the model cannot get. At their default, it keeps its own.

        Raises:
            UserError: the recipe asks for others.
        """
        own = self.config.input_features
        if model.input_features not in (own, Model.model_fields["input_features"].default):
            what = f"{self.name} was trained on {own} inputs, which fine-tuning cannot change"
            raise UserError(what, "model.input_features", f"Set it to {own}")

    @property
    def tokenizer_fix(self) -> str:
        """How to train with the model's own image tokenizer."""
        return f"Set tokenizer.pretrained to {self._source}"

    @property
    def _source(self) -> str:
        """What to name for its tokenizers."""
        return (
            re.sub(r"/transformer/?(?=@|$)", "", self.name)
            if self.export
            else "the one that it was trained with"
        )

    @cached_property
    def _manifest(self) -> Manifest | None:
        """Of the training in a home that made it, or whose step it is."""
        return find_manifest(self.transformer.partition("/exports/step-")[0])

    def _has_text(self, text: TextTokenizer) -> bool:
        recorded = self._manifest.metadata.get("text_tokenizer") if self._manifest else None
        if name := self.export.settings.text_tokenizer if self.export else recorded:
            with suppress(UserError):  # it was on another machine
                return same_ids(text, load_text(name))
        # All that a bare transformer tells: the id that ends its documents stands for no text.
        return self.config.end_id < text.size and not text.decode([self.config.end_id])

    def _has_codes(self, tokenizer: str) -> bool:
        """Whether a tokenizer's codes are the model's, as far as the files that are here tell."""
        recorded = (
            self._manifest.metadata.get(INPUTS, {}).get("tokenizer/joint", ()) if self._manifest else ()
        )
        made, ours_VC = find_manifest(tokenizer), _codebook(tokenizer)
        if ours_VC is None or (made and made.hash in recorded):
            return True
        if self.export and (theirs_VC := _codebook(f"{self.export.folder}/joint")) is not None:
            return _likeness(ours_VC, theirs_VC) >= MIN_CODEBOOK_LIKENESS
        embeddings_VC = _tensors(self.transformer).get("visual.codebook.weight")
        return embeddings_VC is None or _likeness(ours_VC, embeddings_VC) >= MIN_LIKENESS


def find_base(setting: str, name: str, weights: bool = True) -> Base:
    """The model that a setting names: an export, its `transformer/`, a bare one, or a training's output.

    Args:
        weights: whether to download them. A LoRA that is here is merged with its base in any case.

    Raises:
        UserError: there is none, or its files are incomplete.
    """
    with blaming(setting, _FIX):
        found = resolve(name)
        if isinstance(found, Export) and found.part not in ("", "transformer"):
            raise ValueError(f"{name} is no transformer")
        if weights or Path(found.folder, LORA_WEIGHTS).is_file():  # a LoRA tells nothing without its base
            found = found.with_weights()
    export = found if isinstance(found, Export) else None
    return Base(setting, name.partition(PIN)[0], found.transformer, export)


def base_of(stage_name: str, start_from: str | None, model: Model, weights: bool = True) -> Base | None:
    """The base of a stage that continues no other; None if it starts from new weights or a language model.

    Raises:
        UserError: as `find_base`.
    """
    if start_from:
        return find_base(f"stages.{stage_name}.start_from", start_from, weights)
    with blaming("model.pretrained", "Check the name"):
        is_ours = model.pretrained and find_export(model.pretrained)
    return find_base("model.pretrained", str(model.pretrained), weights) if is_ours else None


def _likeness(one_VC: Tensor, other_VC: Tensor) -> float:
    """The mean cosine of rows with the same index, after their mean is subtracted.

    Of wider rows in `other_VC`, only the last columns count: the pixel half of [semantic | pixel].
    """
    other_VC = other_VC[:, -one_VC.shape[1] :]
    if one_VC.shape != other_VC.shape:
        return 0.0
    one_VC, other_VC = (rows.float() - rows.float().mean(0) for rows in (one_VC, other_VC))
    return float(torch.cosine_similarity(one_VC, other_VC).mean())


@torch.no_grad()
def _codebook(tokenizer: str) -> Tensor | None:
    """The codebook [V, C] of a stored tokenizer; None if its weights are not here."""
    if not (tensors := _tensors(tokenizer)):
        return None
    with torch.device("meta"):
        quantizer = SharedQuantizer(_read_config(tokenizer, TokenizerConfig.load))
    names = {name: f"quantizer.{name}" for name in quantizer.state_dict()}
    if not all(name in tensors for name in names.values()):
        raise ValueError(f"{tokenizer} has no codebook")
    quantizer.load_state_dict({name: tensors[stored] for name, stored in names.items()}, assign=True)
    return quantizer.codebook()


def _read_config(place: str, load: Callable[[Path], C]) -> C:
    """The configuration in a local folder or a finished output."""
    if find_manifest(place) is not None:
        with model_folder(place, ".json") as folder:
            return load(folder)
    require_model_format(Path(place), place)
    try:
        return load(Path(place))
    except OSError as error:
        raise ValueError(f"{place} has no readable config.json") from error


def _tensors(place: str) -> StoredTensors:
    """The weights in a local folder or a finished output; none if they were not downloaded."""
    if made := find_manifest(place):
        return StoredTensors([storage.join(place, path) for path in made.paths(".safetensors")])
    if files := sorted(Path(place).glob("model*.safetensors")):
        local_folder(place)  # which refuses damaged files
    return StoredTensors([str(file) for file in files])
