"""Find the pretrained models that a recipe or a job's settings refer to, and check their files."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from pydantic import BaseModel

from nextscale.infra.config.section import Weights
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.model import hub
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.shipped_models import find_shipped

_HUB, _LOCAL = "hf-hub:", "local-dir:"
_FILES = (".pt", ".pth", ".bin", ".ckpt", ".safetensors", ".onnx")


@dataclass(frozen=True)
class ModelReference:
    """A reference from one setting to pretrained weights or a text tokenizer."""

    setting: str
    """The dotted key of the setting."""
    name: str
    kind: str
    """The kind of resource that the setting names, such as `model` or `text`. See `Weights.kind`."""

    @property
    def hub_name(self) -> str | None:
        """The model's name on the Hugging Face Hub, or None if it is not a hub model.

        A name without an owner gives None, because it is far more likely to be `builtin`, a stage or a file
        than a model such as `gpt2`.
        """
        name = self.name.removeprefix(_HUB)
        may_be = self.name.startswith(_HUB) or self.kind in ("model", "text", "pipeline")
        is_there = may_be and "/" in name and not find_shipped(name) and hub.is_hub_name(name)
        return name if is_there else None

    def require_files(self, weights: bool) -> None:
        """Check that the model's files are available locally and complete, as far as their headers show.

        Args:
            weights: whether to download the weights of a hub model, or only its configuration.

        Raises:
            UnavailableError: the files are missing or incomplete.
        """
        if self.hub_name is None:
            self._require_local()
        elif self.kind == "pipeline" or (_is_file(self.hub_name) and not weights):
            hub.commit_of(self.hub_name)
        elif _is_file(self.hub_name):
            hub.local_file(self.hub_name)
        elif self.name.startswith(_HUB):
            hub.open_clip_name(self.name, weights)
        else:
            hub.local_folder(self.hub_name, weights and self.kind == "model")

    def _require_local(self) -> None:
        name = self.name.removeprefix(_LOCAL)
        path = find_weights(name)
        if storage.is_remote(name) or self.kind == "dataset" or ("/" not in name and self.kind != "path"):
            return
        if not path.exists():
            raise hub.UnavailableError(f"{name}: no such file or folder", "Check the path")
        # Two cases are not checked here: nextscale's outputs, which have checksums, and open_clip's folders,
        # which may have weights in other formats than safetensors.
        if self.kind == "model" and path.is_dir() and name == self.name and not find_manifest(str(path)):
            hub.local_folder(path)


def named_models(settings: Any, key: str = "") -> Iterator[ModelReference]:
    """Yield every model or text tokenizer that a recipe or a job's settings name, at any depth.

    `key` is the prefix for the dotted keys in the results.
    """
    if isinstance(settings, dict):
        for name, value in settings.items():
            yield from named_models(value, f"{key}{name}.")
    elif isinstance(settings, BaseModel):
        for name, field in type(settings).model_fields.items():
            value = getattr(settings, name)
            marks = [mark for mark in field.metadata if isinstance(mark, Weights)]
            if marks and value not in (None, *marks[0].keywords):
                yield ModelReference(f"{key}{name}", value, marks[0].kind)
            yield from named_models(value, f"{key}{name}.")


def _is_file(hub_name: str) -> bool:
    return PurePosixPath(hub.split_name(hub_name)[1]).suffix in _FILES
