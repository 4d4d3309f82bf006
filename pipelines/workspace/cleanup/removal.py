"""Delete outputs, in an order in which a kill or a full disk loses no image that another output uses."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from nextscale.assets.home.images.contents import list_sizes
from nextscale.assets.home.images.moving import delete_files, release_outputs
from nextscale.assets.home.images.references import References, locate_output
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.files.permissions import explain_denied_writes
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.jobs.common.formats.tar_index import DAMAGED, INDEX, with_suffix

_MARKERS = re.compile(r".*/(units/.+|rank-[0-9]+\.json|finished\.json)")


def remove_outputs(home: str, folders: Sequence[str], *, keep_images: bool = False) -> None:
    """Delete outputs and checkpoints in order, but keep the images that other outputs refer to.

    With `keep_images`, all of their images stay in `shared-images/`.
    """
    files = list_sizes(*(one for one in folders if one.startswith(f"{home}/curated/")))
    holders = {locate_output(uri) for uri in files if uri.endswith(".tar")}
    with_tars = [one for one in folders if one in holders]
    # The other folders go first, because keeping images needs a little space, and the disk may be full.
    for folder in (one for one in folders if one not in holders):
        remove(folder)
    try:
        release_outputs(home, with_tars, keep_unused=keep_images)
    except DiskFullError:
        _make_room(home, with_tars, keep_images)
        release_outputs(home, with_tars, keep_unused=keep_images)
    for folder in with_tars:
        remove(folder)


def remove(folder: str) -> None:
    """Delete the folder of an output or a checkpoint.

    The manifest and other completion markers go first, so a partly deleted folder never counts as finished.
    """
    if os.path.islink(folder):  # The link may point into another home, so its target must stay.
        with explain_denied_writes(Path(folder)):
            os.unlink(folder)
        return
    for uri in (*_list_markers(folder), folder):
        storage.remove(uri)


def _list_markers(folder: str) -> list[str]:
    uris = list_sizes(folder)
    return [*(uri for uri in uris if uri.endswith(f"/{MANIFEST}")), *filter(_MARKERS.fullmatch, uris)]


def _resolve(uri: str) -> str:
    return uri if storage.is_remote(uri) else os.path.realpath(uri)


def _make_room(home: str, folders: Sequence[str], keep_images: bool) -> None:
    """Delete everything in some outputs, except the tars that must move and the files that describe these."""
    used = References(home, folders).users
    for folder in (one for one in folders if not os.path.islink(one)):
        root = _resolve(folder)
        # A listing follows links, whose targets are not the output's own files.
        files = [uri for uri in list_sizes(folder) if _resolve(uri).startswith(f"{root}/")]
        moving = [uri for uri in files if uri.endswith(".tar") and (keep_images or uri in used)]
        kept = {with_suffix(uri, suffix) for uri in moving for suffix in (".tar", INDEX, DAMAGED)}
        delete_files([*_list_markers(folder), *(uri for uri in files if uri not in kept)])
