"""Load published models: an output has exactly one folder with weights and a config."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path, PurePosixPath

import torch

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.infra.manifest import Output, find_manifest, read_manifest
from nextscale.jobs.fingerprints.places import content_of
from nextscale.jobs.fingerprints.shipped_models import find_shipped
from nextscale.jobs.models.configuration import UNFIT_EXPERTS, configured
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.node_cache import REBUILD as REBUILD
from nextscale.jobs.models.node_cache import cached_copy, damaged, temporary_copy
from nextscale.jobs.models.resolve import find_export, text_tokenizer_of
from nextscale.jobs.models.settings import Model
from nextscale.model.folder_format import FORMAT
from nextscale.model.hub import UnavailableError, local_folder
from nextscale.model.text import TextTokenizer, begin_id_of, load_text_tokenizer, without_added_markers
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.backbone import backbone_config, load_backbone
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

_CONFIG = "config.json"
NAME_A_BACKBONE = "Use another language model, `builtin`, or a folder that `nextscale export` wrote"


@contextmanager
def model_folder(output: str, suffix: str = "") -> Iterator[Path]:
    """A local folder with the model of a finished output; for a remote one, in this node's cache.

    With a `suffix`, only the model's files that end in it are checked and downloaded.

    Raises:
        UserError: the output has no model or several, or files of the model are missing or damaged.
    """
    published = read_manifest(output).files
    paths = [PurePosixPath(file.path) for file in published]
    parents = [path.parent for path in paths if path.name == _CONFIG]
    if len(parents) != 1:
        raise UserError(f"expected one model, found {len(parents)}", output, "Train it again")
    model = (file for file in published if PurePosixPath(file.path).parent == parents[0])
    files = [file for file in model if file.path.endswith(suffix)]
    local: AbstractContextManager[Path] = nullcontext(Path(output) / parents[0])
    if storage.is_remote(output):
        local = (temporary_copy if suffix else cached_copy)(output, files)
    elif changed := Output(output).changed(files):
        raise damaged(output, changed)
    with local as folder:
        require_model_format(folder, output)
        yield folder


def require_model_format(folder: Path, name: str) -> None:
    """Refuse a model of a newer release, before a loader takes it for damaged; `name` is for the error.

    Raises:
        UserError: says to upgrade.
    """
    for path in (folder / _CONFIG, folder / "text.json"):
        if path.is_file():
            require_json_format(path.read_bytes(), FORMAT, "the model", name)


@contextmanager
def published_folder(name: str) -> Iterator[str]:
    """Where libraries find a published model: in the `model_folder` of an output, else by its own name."""
    if shipped := find_shipped(name):
        yield str(shipped)
    elif find_manifest(name) is None:
        require_model_format(Path(name), name)
        yield name
    else:
        with model_folder(name) as folder:
            yield str(folder)


def model_hash(name: str) -> str:
    """Identifies the content of a published model."""
    made = find_manifest(name)
    return made.hash if made else content_of(name)


def preset_config(name: str) -> TokenizerConfig:
    """The configuration of the tokenizer's preset that a recipe names.

    Raises:
        UserError: there is none.
    """
    try:
        return TokenizerConfig.preset(name)
    except ValueError as error:
        raise UserError(str(error), "recipe, tokenizer.preset", "Correct the name") from error


def tokenizer_config(output: str) -> TokenizerConfig:
    """The configuration of the image tokenizer from a finished tokenizer training."""
    with model_folder(output, ".json") as folder:
        return TokenizerConfig.load(folder)


def load_tokenizer(
    name: str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> ImageTokenizer:
    """An image tokenizer, ready to encode. Its weights are read straight to the device.

    Args:
        name: a finished `tokenizer/<stage>`, a folder with a tokenizer, or its name on Hugging Face.
        dtype: of its networks; the quantiser always has fp32.

    Raises:
        UserError: there is none, or its files are damaged.
    """
    with published_folder(name) as folder, _damage_named(name):
        return ImageTokenizer.from_pretrained(_downloaded(folder), device, dtype).eval()


def load_transformer(
    name: str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> NextScaleTransformer:
    """A transformer of ours, ready to sample. Its weights are read straight to the device and the dtype.

    Args:
        name: a finished `training/<stage>`, a folder with a model, or its name on Hugging Face.

    Raises:
        UserError: there is no such model, or its files are damaged.
    """
    with published_folder(name) as folder, _damage_named(name):
        return NextScaleTransformer.from_pretrained(_downloaded(folder), device, dtype).eval()


def _downloaded(name: str) -> str:
    """The folder with a model that is a folder already, or has this name on Hugging Face.

    Raises:
        UserError: there is no such model.
    """
    if Path(name).is_dir():
        return name
    try:
        folder = local_folder(name)
    except UnavailableError as error:
        raise UserError(f"there is no such model ({error.what})", name, error.fix) from error
    require_model_format(folder, name)
    return str(folder)


MOST_PADDED = 1.1
"""How much larger a model's vocabulary may be than its text tokenizer's."""


def require_match(
    name: str, config: TransformerConfig, text: TextTokenizer, codes: int, most_padded: float = MOST_PADDED
) -> None:
    """Refuse a transformer of other tokenizers.

    Raises:
        UserError: its vocabularies do not fit them. Published models have a little more room for text.
    """
    needed = text.size if config.dialogue else without_added_markers(text).size
    fits_text = needed <= config.text_vocabulary <= text.size * most_padded
    if config.codebook_size != codes or not fits_text:
        what = (
            f"a model with {config.text_vocabulary} text ids and {config.codebook_size} codes does not "
            f"match tokenizers with {text.size} and {codes}"
        )
        raise UserError(what, name, "Use the tokenizers it was trained with")


@contextmanager
def _damage_named(output: str) -> Iterator[None]:
    """Report files that changed after they were published as a `UserError`."""
    try:
        yield
    except UnavailableError as error:  # of an autoencoder that it names
        raise UserError(error.what, output, error.fix) from error
    except (OSError, ValueError) as error:
        fix = REBUILD if find_manifest(output) else "Export or download the model again"
        raise UserError(f"the model cannot be read ({error})", output, fix) from error


def load_text(name: str) -> TextTokenizer:
    """The text tokenizer that a recipe names; the name of a model stands for that model's.

    Raises:
        UserError: it cannot be loaded.
    """
    with blaming("model.text_tokenizer", "Use builtin, a local folder or a hub name"):
        return load_text_tokenizer(text_tokenizer_of(name))


def require_markers(text: TextTokenizer, name: str) -> None:
    """Refuse a text tokenizer that cannot mark the turns of a dialogue.

    Raises:
        UserError: it has no chat template, or one without special tokens.
    """
    if text.markers is None:
        what = "this text tokenizer has no chat format for dialogues"
        fix = "Use one with a chat template, such as that of an -Instruct model, or set `dialogue: false`"
        raise UserError(what, name, fix)


def transformer_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    """The configuration of a recipe's transformer, with the vocabularies of its two tokenizers.

    Raises:
        UserError: the preset or pretrained model is unknown, or cannot read the text tokenizer's ids, or
            its widths do not fit the experts.
    """
    config = _dense_config(model, text, tokenizer)
    if not (model.experts and model.active_experts):
        return config
    with blaming(*UNFIT_EXPERTS):
        return replace(config, experts=model.experts, active_experts=model.active_experts)


def _dense_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    config = sized_config(model, text, tokenizer.codebook_size, tokenizer.codebook_width)
    return replace(config, residual_convolutions=tokenizer.residual_convolutions)


def sized_config(
    model: Model, text: TextTokenizer, codebook_size: int, codebook_width: int
) -> TransformerConfig:
    """`transformer_config` without the recipe's experts. One of our models keeps its sizes and its inputs."""
    sizes = {
        "text_vocabulary": text.size,
        "codebook_size": codebook_size,
        "codebook_width": codebook_width,
        "end_id": text.end_id,
    }
    if model.pretrained is None:
        with blaming("model.preset", "Change the recipe"):
            config = TransformerConfig.preset(str(model.preset), **sizes)
        with blaming("model.sizes", "Change the recipe"):
            config = replace(config, **(model.sizes.model_dump(exclude_none=True) if model.sizes else {}))
    else:
        with blaming("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                require_model_format(Path(own.transformer), model.pretrained)
                with _damage_named(own.folder):
                    return configured(TransformerConfig.load(Path(own.transformer)), model, is_trained=True)
            config = backbone_config(model.pretrained, **sizes, begin_id=begin_id_of(text))
    return configured(config, model, is_trained=False)


def new_transformer(
    model: Model, tokenizer: ImageTokenizer, text: TextTokenizer | None = None
) -> NextScaleTransformer:
    """The initial transformer of a recipe, with the tokenizer's codebook. Uses torch's global generator.

    A pretrained one is as it was published: see `reconfigured`. If it is one of ours, it keeps its own
    codebook. `text` replaces the recipe's text tokenizer.

    Raises:
        UserError: the recipe names an unknown model or text tokenizer.
    """
    text = text or load_text(model.text_tokenizer)
    if model.pretrained is None:
        transformer = NextScaleTransformer(transformer_config(model, text, tokenizer.config))
        transformer.set_codebook(tokenizer.codebook())
    else:
        with blaming("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                return load_transformer(own.with_weights().transformer)
            config = _dense_config(model, text, tokenizer.config)
            transformer = load_backbone(model.pretrained, config, tokenizer.codebook())
    transformer.visual.set_filters(tokenizer.quantizer.filters_LF)
    return transformer
