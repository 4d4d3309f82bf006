"""Load transformers and tokenizers from finished outputs, local folders or Hugging Face, or create new ones.

A finished output must contain exactly one folder with weights and a `config.json`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path, PurePosixPath

import torch

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import Output, find_manifest, read_manifest
from nextscale.jobs.common.fingerprints.places import content_of
from nextscale.jobs.common.fingerprints.shipped_models import find_shipped
from nextscale.jobs.common.models.configuration import UNFIT_EXPERTS, apply_options
from nextscale.jobs.common.models.errors import blame_setting
from nextscale.jobs.common.models.node_cache import REBUILD as REBUILD
from nextscale.jobs.common.models.node_cache import cached_copy, damaged, temporary_copy
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS, Model
from nextscale.jobs.common.models.text_loading import load_text
from nextscale.model.devices import find_device
from nextscale.model.folder_format import FORMAT
from nextscale.model.hub import UnavailableError, local_folder
from nextscale.model.text import TextTokenizer, begin_id_of, without_added_markers
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import NotFiniteError
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loading.backbone import backbone_config, load_backbone
from nextscale.model.transformer.model import NextScaleTransformer

_CONFIG = "config.json"
NAME_A_BACKBONE = (
    f"Use another language model ({', '.join(LANGUAGE_MODELS)}), "
    "`builtin`, or a folder that `nextscale export` wrote"
)


@contextmanager
def model_folder(output: str, suffix: str = "") -> Iterator[Path]:
    """Yield a local folder with the verified model files of a finished output.

    The files of a remote output are downloaded to this node's cache. If `suffix` is given, only the files
    with that suffix are verified and downloaded.

    Raises:
        UserError: the output does not have exactly one model, or model files are missing or damaged.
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
    """Reject a model saved by a newer release, which a loader would otherwise report as damaged.

    `name` identifies the model in the error message.

    Raises:
        UserError: the model's format is too new. The message says to upgrade.
    """
    for path in (folder / _CONFIG, folder / "text.json"):
        if path.is_file():
            require_json_format(path.read_bytes(), FORMAT, "the model", name)


@contextmanager
def published_folder(name: str) -> Iterator[str]:
    """Yield the path or name from which a library can load the model called `name`.

    For a shipped model or a finished output, this is a local folder. Any other name is yielded unchanged.
    """
    if shipped := find_shipped(name):
        yield str(shipped)
    elif find_manifest(name) is None:
        require_model_format(Path(name), name)
        yield name
    else:
        with model_folder(name) as folder:
            yield str(folder)


def model_hash(name: str) -> str:
    """Return a hash that identifies the contents of the model called `name`."""
    made = find_manifest(name)
    return made.hash if made else content_of(name)


def preset_config(name: str) -> TokenizerConfig:
    """Return the configuration of the image tokenizer preset called `name`.

    Raises:
        UserError: there is no such preset.
    """
    try:
        return TokenizerConfig.preset(name)
    except ValueError as error:
        raise UserError(str(error), "recipe, tokenizer.preset", "Correct the name") from error


def tokenizer_config(output: str) -> TokenizerConfig:
    """Read the image tokenizer's configuration from the output of a finished tokenizer training."""
    with model_folder(output, ".json") as folder:
        return TokenizerConfig.load(folder)


def require_device(name: str | torch.device) -> torch.device:
    """Return the named torch device, after checking that this machine has it.

    Raises:
        UserError: the device does not exist, or cannot be used.
    """
    try:
        return find_device(name)
    except UnavailableError as error:
        raise UserError(error.what, "device", error.fix) from error


def load_tokenizer(
    name: str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> ImageTokenizer:
    """Load an image tokenizer in eval mode, reading its weights directly onto the device.

    Args:
        name: a finished `tokenizer/<stage>` output, a folder with a tokenizer, or a Hugging Face name.
        dtype: the dtype of the tokenizer's networks. The quantiser always uses fp32.

    Raises:
        UserError: the tokenizer does not exist, its files are damaged, or the device cannot be used.
    """
    device = require_device(device)
    with published_folder(name) as folder, _report_damage(name):
        return ImageTokenizer.from_pretrained(_download_model(folder), device, dtype).eval()


@contextmanager
def explain_not_finite() -> Iterator[None]:
    """Convert the error of an image tokenizer that gives NaN or infinite values into a `UserError`."""
    try:
        yield
    except NotFiniteError as error:
        fix = "If it ran in bf16, use fp32. Otherwise train or download it again"
        raise UserError(str(error), "tokenizer", fix) from error


def load_transformer(
    name: str, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
) -> NextScaleTransformer:
    """Load a nextscale transformer in eval mode, reading its weights directly onto the device in `dtype`.

    Args:
        name: a finished `training/<stage>` output, a folder with a model, or a Hugging Face name.

    Raises:
        UserError: the model does not exist, its files are damaged, or the device cannot be used.
    """
    device = require_device(device)
    with published_folder(name) as folder, _report_damage(name):
        return NextScaleTransformer.from_pretrained(_download_model(folder), device, dtype).eval()


def _download_model(name: str) -> str:
    """Return the local folder of a model, downloading it from Hugging Face unless `name` is a folder already.

    Raises:
        UserError: the model does not exist.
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
"""The maximum ratio of a model's text vocabulary size to its text tokenizer's, which allows for padding."""


def require_match(
    name: str, config: TransformerConfig, text: TextTokenizer, codes: int, most_padded: float = MOST_PADDED
) -> None:
    """Check that a transformer's vocabulary sizes match the text tokenizer and a codebook of `codes` entries.

    The text vocabulary may be up to `most_padded` times as large, because published models pad theirs.

    Raises:
        UserError: a vocabulary size does not match.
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
def _report_damage(output: str) -> Iterator[None]:
    """Convert errors from loading missing or damaged model files into a `UserError` that names `output`."""
    try:
        yield
    except UnavailableError as error:  # the model refers to an autoencoder that is unavailable
        raise UserError(error.what, output, error.fix) from error
    except (OSError, ValueError) as error:
        fix = REBUILD if find_manifest(output) else "Export or download the model again"
        raise UserError(f"the model cannot be read ({error})", output, fix) from error


def require_markers(text: TextTokenizer, name: str) -> None:
    """Check that a text tokenizer has the chat markers that delimit the turns of a dialogue.

    Raises:
        UserError: the tokenizer has no chat template, or its template has no special tokens.
    """
    if text.markers is None:
        what = "this text tokenizer has no chat format for dialogues"
        fix = "Use one with a chat template, such as that of an -Instruct model, or set `dialogue: false`"
        raise UserError(what, name, fix)


def transformer_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    """Build the configuration of a recipe's transformer, with the vocabularies of its two tokenizers.

    Raises:
        UserError: the preset or pretrained model is unknown, the model cannot read the text tokenizer's ids,
            or its widths cannot be divided among the experts.
    """
    config = _dense_config(model, text, tokenizer)
    if not (model.experts and model.active_experts):
        return config
    with blame_setting(*UNFIT_EXPERTS):
        return replace(config, experts=model.experts, active_experts=model.active_experts)


def _dense_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    config = sized_config(model, text, tokenizer.codebook_size, tokenizer.codebook_width)
    return replace(config, residual_convolutions=tokenizer.residual_convolutions)


def sized_config(
    model: Model, text: TextTokenizer, codebook_size: int, codebook_width: int
) -> TransformerConfig:
    """Build the configuration of a recipe's transformer for the given vocabularies, ignoring `model.experts`.

    A pretrained nextscale model keeps its own sizes and inputs.
    """
    sizes = {
        "text_vocabulary": text.size,
        "codebook_size": codebook_size,
        "codebook_width": codebook_width,
        "end_id": text.end_id,
    }
    if model.pretrained is None:
        with blame_setting("model.preset", "Change the recipe"):
            config = TransformerConfig.preset(str(model.preset), **sizes)
        with blame_setting("model.sizes", "Change the recipe"):
            config = replace(config, **(model.sizes.model_dump(exclude_none=True) if model.sizes else {}))
    else:
        with blame_setting("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                require_model_format(Path(own.transformer), model.pretrained)
                with _report_damage(own.folder):
                    return apply_options(
                        TransformerConfig.load(Path(own.transformer)), model, is_trained=True
                    )
            config = backbone_config(model.pretrained, **sizes, begin_id=begin_id_of(text))
    return apply_options(config, model, is_trained=False)


def load_language_model(name: str, text: TextTokenizer) -> NextScaleTransformer:
    """Load a published language model or a nextscale model, to generate text only.

    Raises:
        UserError: the model is unknown or unsupported.
    """
    with blame_setting("model.pretrained", NAME_A_BACKBONE):
        if own := find_export(name):
            return load_transformer(own.with_weights().transformer)
        config = sized_config(Model(pretrained=name), text, codebook_size=1, codebook_width=1)
        return load_backbone(name, config, torch.ones(1, 1))


def new_transformer(
    model: Model, tokenizer: ImageTokenizer, text: TextTokenizer | None = None
) -> NextScaleTransformer:
    """Create a recipe's initial transformer, whose code embeddings are copied from the tokenizer's codebook.

    Random weights come from torch's global generator. A pretrained model is returned as published, and
    `reconfigure_transformer` applies the recipe's other options. A pretrained nextscale model keeps its own
    codebook. If `text` is given, it replaces the recipe's text tokenizer.

    Raises:
        UserError: the recipe names an unknown model or text tokenizer.
    """
    text = text or load_text(model.text_tokenizer)
    if model.pretrained is None:
        transformer = NextScaleTransformer(transformer_config(model, text, tokenizer.config))
        transformer.set_codebook(tokenizer.codebook())
    else:
        with blame_setting("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                return load_transformer(own.with_weights().transformer)
            config = _dense_config(model, text, tokenizer.config)
            transformer = load_backbone(model.pretrained, config, tokenizer.codebook())
    transformer.visual.set_filters(tokenizer.quantizer.filters_LF)
    return transformer
