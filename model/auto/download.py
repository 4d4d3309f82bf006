"""Find an export by the arguments of transformers' `from_pretrained`."""

from __future__ import annotations

import os
from typing import Any

from huggingface_hub import snapshot_download

from nextscale.infra.errors import UserError
from nextscale.model.exports.resolve import Export, require_export
from nextscale.model.exports.shipped_models import find_shipped

_HUB_OPTIONS = ("revision", "cache_dir", "token", "force_download", "local_files_only")
_PASSED_BY_AUTO_CLASSES = ("_from_auto", "adapter_kwargs", "trust_remote_code", "name_or_path")
_DATA_FILES = ["*.json", "*.txt", "*.model", "*.jinja", "*.safetensors"]


def fetch_export(name: str | os.PathLike[str], options: dict[str, Any]) -> Export:
    """Return the export in a folder or on the hub. No code and no pickle is downloaded.

    Raises:
        UserError: an option is not supported, or the folder is no complete export.
    """
    name, known = os.fspath(name), {*_HUB_OPTIONS, *_PASSED_BY_AUTO_CLASSES, "subfolder"}
    if unknown := sorted(key for key, value in options.items() if value and key not in known):
        raise UserError("a nextscale model does not support this option", unknown[0], "Leave it out")
    if not (os.path.isdir(name) or find_shipped(name)):
        given = {key: options[key] for key in _HUB_OPTIONS if key in options}
        name = snapshot_download(name, allow_patterns=_DATA_FILES, **given)
    return require_export(os.path.join(name, folder) if (folder := options.get("subfolder")) else name)
