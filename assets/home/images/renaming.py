"""This module moves tars on a disk without hard links, such as exFAT, where a copy would need free space.

Between the renaming of a tar and the update of the indexes that refer to it, these indexes name a missing
file. The planned renamings are therefore stored first, so that the next command can complete them.
"""

from __future__ import annotations

import json
import os
import re
import secrets
from collections.abc import Mapping
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.formats.tar_index import IMAGES

FILE = f"{IMAGES}/renaming.json"
_FORMAT = 1
_SOURCE, _TARGET = re.compile(r"curated/.+\.tar"), re.compile(rf"{IMAGES}/[^/]+/[0-9a-f]{{32}}\.tar")


def must_rename(source: str, target: str) -> bool:
    """Return whether a file can reach a target in an existing folder by renaming, but not by a hard link."""
    if storage.is_remote(source):
        return False
    probe = Path(target).with_name(f"{storage.TEMPORARY_PREFIX}{secrets.token_hex(8)}")
    try:
        os.link(source, probe)
    except OSError:
        return os.stat(source).st_dev == probe.parent.stat().st_dev
    probe.unlink()
    return False


def rename_tar(home: str, source: str, target: str) -> None:
    """Rename a tar, and note that its users must follow it. Call `clear_renamed` once they have."""
    renamed = read_renamed(home) | {source: target}
    paths = {old.removeprefix(f"{home}/"): new.removeprefix(f"{home}/") for old, new in renamed.items()}
    storage.publish_bytes(storage.join(home, FILE), json.dumps({"format": _FORMAT, "tars": paths}).encode())
    with explain_full_disk(target):
        os.replace(source, target)


def read_renamed(home: str) -> dict[str, str]:
    """Return the new URI of each tar that may have been renamed before its users were updated, by old URI.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    if storage.is_remote(home) or (data := storage.find_bytes(uri := storage.join(home, FILE))) is None:
        return {}
    try:
        paths: Mapping[str, str] = json.loads(require_json_format(data, _FORMAT, "the list", uri))["tars"]
        if not all(_SOURCE.fullmatch(old) and _TARGET.fullmatch(new) for old, new in paths.items()):
            raise ValueError("a path is not a tar of the home")
        return {storage.join(home, old): storage.join(home, new) for old, new in paths.items()}
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        fix = "Delete it, and run the recipe again, which restores the missing images from the source"
        raise UserError("the list of renamed tars is damaged", uri, fix) from error


def clear_renamed(home: str) -> None:
    """Note that no index refers to the old name of a renamed tar any more."""
    if not storage.is_remote(home) and storage.exists(uri := storage.join(home, FILE)):
        storage.remove(uri)
