"""The job behind `tokenizer.pretrained`: copy a finished tokenizer to where a training would have put it.

Later jobs cannot tell the difference, and read only the copy in the home.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Literal

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.encoders.encoder_kind import FIX, SEMANTIC_SETTING
from nextscale.jobs.common.models.load import load_tokenizer, published_folder
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.common.models.resolve import resolve
from nextscale.jobs.tokenize.tokenizer.fit import blame_autoencoder, recall_autoencoder_config
from nextscale.jobs.tokenize.tokenizer.pretrained_names import ImportSettings, is_file, part_name
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer
from nextscale.jobs.tokenize.tokenizer.sizes import sized_preset
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.exported import LORA_CONFIG
from nextscale.model.exports.resolve import Export
from nextscale.model.exports.shipped_models import export_part, find_shipped
from nextscale.model.folder_format import read_config
from nextscale.model.hub import UnavailableError, is_hub_name, local_file, local_folder
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import weights_file
from nextscale.model.tokenizer.config import CONFIG_FILE
from nextscale.model.tokenizer.conversion import read_checkpoint
from nextscale.model.tokenizer.detect_format import convert
from nextscale.model.tokenizer.teacher_size import adapt_to_encoder
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE, list_tensors

_SETTING = "tokenizer.pretrained"
_NAME_AN_ENCODER = "Set tokenizer.semantic.pretrained"
_JOINT = "tokenizer/joint"
_MODEL_FILES = (".json", ".safetensors")


def run(spec: JobSpec[ImportSettings], _report: Reporter) -> Manifest:
    """Copy one part of a pretrained tokenizer to `model/` in the output, with its weights unchanged.

    Raises:
        UserError: the model is unavailable, damaged or unsupported, or its `decoder` and `joint` parts have
            different codebooks.
    """
    output = Output(spec.output)
    with _blame_pretrained(), _files(spec) as folder:
        figures = {} if spec.settings.part == "semantic" else _verify_tokenizer(folder, spec)
        paths = sorted(path for path in folder.iterdir() if path.suffix in _MODEL_FILES)
        files = [output.publish(f"model/{path.name}", path.read_bytes()) for path in paths]
    return commit(spec, files, Counts(), figures)


def config_of(tokenizer: Tokenizer, part: Literal["joint", "decoder"] = "joint") -> TokenizerConfig:
    """Return the configuration that a recipe's `tokenizer/<part>` will have, without loading weights.

    Raises:
        UserError: the preset is unknown, or the pretrained tokenizer is unavailable or unsupported.
    """
    if tokenizer.pretrained is None and tokenizer.autoencoder:
        return recall_autoencoder_config(tokenizer.autoencoder, tokenizer.codebook_size)
    if tokenizer.pretrained is None:
        config = sized_preset(tokenizer)
        if tokenizer.joint is None:
            config = config.pixel_branch()
        elif teacher := tokenizer.semantic.pretrained:
            # Missing files are ignored here, because the check of all models in the recipe reports them.
            with (
                blame_setting(SEMANTIC_SETTING, FIX),
                suppress(UnavailableError),
                published_folder(teacher) as at,
            ):
                config = adapt_to_encoder(config, read_encoder_config(at))
        return config.enhanced() if part == "decoder" and tokenizer.decoder else config
    with _blame_pretrained(), _source(part_name(tokenizer.pretrained, part), part, weights=False) as path:
        if path.is_dir():
            return TokenizerConfig.load(path)
        return convert({name: tensor.to("meta") for name, tensor in read_checkpoint(path).items()}).config


def fetch_autoencoder(tokenizer: Tokenizer) -> None:
    """Download the weights of the published autoencoder that a recipe's tokenizer is built on, if any.

    Raises:
        UserError: the weights cannot be downloaded, or are damaged.
    """
    if tokenizer.pretrained and is_file(tokenizer.pretrained):
        return
    own = None if tokenizer.pretrained else tokenizer.autoencoder
    if name := config_of(tokenizer).autoencoder_weights or own:
        with blame_autoencoder() if own else _blame_pretrained():
            list_tensors([weights_file(name)])


def require_part(settings: ImportSettings) -> None:
    """Check that the pretrained model has the part that the settings request, without loading weights.

    Raises:
        UserError: the part is missing. The message names it.
    """
    with _blame_pretrained(), _source(settings.pretrained, settings.part, weights=False):
        pass


@contextmanager
def _files(spec: JobSpec[ImportSettings]) -> Iterator[Path]:
    """Yield a local folder with one network of the pretrained tokenizer, such as `joint` or `decoder`.

    Another project's checkpoint is first converted to nextscale's format.
    """
    with _source(spec.settings.pretrained, spec.settings.part) as path:
        if path.is_dir():
            yield path
        # A checkpoint file has only one decoder, so reuse the conversion in `tokenizer/joint`.
        elif _JOINT in spec.inputs:
            with model_folder(only_input(spec, _JOINT)) as folder:
                yield folder
        else:
            with storage.temporary_folder(spec.output) as converted:
                convert(read_checkpoint(path)).save(Path(converted))
                yield Path(converted)


@contextmanager
def _source(name: str, part: str, weights: bool = True) -> Iterator[Path]:
    """Locate the network `part`, such as `joint` or `decoder`, of the pretrained tokenizer `name`.

    Yield a local folder for a model in nextscale's format, or the checkpoint file for another project's
    model.
    """
    if is_file(name):
        yield local_file(name)
        return
    with published_folder(name) as place:
        folder = local_folder(place, weights=False)
        if isinstance(export := resolve(place), Export) and not export.part:
            if weights and (folder / LORA_CONFIG).is_file():
                place = export.with_weights().folder
            part = export_part(folder, part).name
            if not (folder / part / CONFIG_FILE).is_file():
                fix = _NAME_AN_ENCODER if part == "semantic" else "Export or copy it again"
                raise UserError(f"the exported model has no {part}/", _SETTING, fix)
            yield local_folder(_join_path(place, part), weights)
        elif part == "semantic" and not find_shipped(name):
            raise UserError("it has no semantic encoder, which curation needs", _SETTING, _NAME_AN_ENCODER)
        elif part == "semantic" or _is_tokenizer(folder):
            yield local_folder(place, weights)
        else:
            yield local_file(_join_path(place, WEIGHTS_FILE))


def _is_tokenizer(folder: Path) -> bool:
    """Return whether a folder has a nextscale tokenizer configuration, as opposed to one like Switti's."""
    return (folder / CONFIG_FILE).is_file() and "multipliers" in read_config(folder / CONFIG_FILE)


def _join_path(name: str, path: str) -> str:
    """Append `path` to a folder or a Hugging Face repository name, keeping any `@revision` at the end."""
    root, at, revision = name.partition("@") if is_hub_name(name) else (name, "", "")
    return f"{root}/{path}{at}{revision}"


def _verify_tokenizer(folder: Path, spec: JobSpec[ImportSettings]) -> dict[str, int]:
    """Verify a tokenizer by loading all its weights, and return its codebook size and stride."""
    tokenizer = ImageTokenizer.from_pretrained(folder)
    for joint in spec.inputs.get(_JOINT, ()):
        if not load_tokenizer(joint).codebook().equal(tokenizer.codebook()):
            raise ValueError("its joint/ and decoder/ have different codebooks")
    return {"codebook_size": tokenizer.config.codebook_size, "stride": tokenizer.config.stride}


def _blame_pretrained() -> AbstractContextManager[None]:
    fix = "Use builtin, an export, a folder of import-tokenizer, or a file of TokenFlow, VAR or Switti"
    return blame_setting(_SETTING, fix)
