"""The published models that settings name, and their files."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from pydantic import BaseModel

from nextscale.infra import storage
from nextscale.infra.manifest import find_manifest
from nextscale.infra.section import Weights
from nextscale.jobs.fingerprints.places import find_weights
from nextscale.jobs.fingerprints.shipped_models import find_shipped
from nextscale.model import hub

_HUB, _LOCAL = "hf-hub:", "local-dir:"
_FILES = (".pt", ".pth", ".bin", ".ckpt", ".safetensors", ".onnx")


@dataclass(frozen=True)
class Named:
    """A setting that names weights or a text tokenizer."""

    setting: str
    """Its dotted key."""
    name: str
    kind: str
    """See `Weights`."""

    @property
    def hub_name(self) -> str | None:
        """Its name on Hugging Face, if it is there.

        One without an owner is left out: `builtin`, a stage or a file is far more likely than `gpt2`.
        """
        name = self.name.removeprefix(_HUB)
        may_be = self.name.startswith(_HUB) or self.kind in ("model", "text", "pipeline")
        is_there = may_be and "/" in name and not find_shipped(name) and hub.is_hub_name(name)
        return name if is_there else None

    def require_files(self, weights: bool) -> None:
        """Make sure that its files are here and whole, as far as their headers tell.

        Args:
            weights: whether to download the weights of a model on the hub, or only its configuration.

        Raises:
            UnavailableError: they are not.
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
        # An output of ours has checksums, and open_clip also reads other files than safetensors.
        if self.kind == "model" and path.is_dir() and name == self.name and not find_manifest(str(path)):
            hub.local_folder(path)


def named_models(settings: Any, key: str = "") -> Iterator[Named]:
    """Everything that a recipe, or a job's settings, name; `key` is the dotted key of `settings`."""
    if isinstance(settings, dict):
        for name, value in settings.items():
            yield from named_models(value, f"{key}{name}.")
    elif isinstance(settings, BaseModel):
        for name, field in type(settings).model_fields.items():
            value = getattr(settings, name)
            marks = [mark for mark in field.metadata if isinstance(mark, Weights)]
            if marks and value is not None:
                yield Named(f"{key}{name}", value, marks[0].kind)
            yield from named_models(value, f"{key}{name}.")


def _is_file(hub_name: str) -> bool:
    return PurePosixPath(hub.split_name(hub_name)[1]).suffix in _FILES
