"""`nextscale export-dataset`: the curated images of a home with their captions, for other tools."""

from __future__ import annotations

import json
import shlex
import shutil
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.options import HomeOption
from nextscale.pipelines.cli.output_file import UNFINISHED, require_new_folder

if TYPE_CHECKING:
    from nextscale.infra.document import Document
    from nextscale.jobs.formats.curated_tars import Media
    from nextscale.pipelines.workspace.home import Workspace

ASSET, IMAGES, METADATA = "t2i/captioned", "images", "metadata.jsonl"


def export_dataset(
    out: Annotated[Path, typer.Option("--out", "-o", help="Folder to create.")],
    home: HomeOption = None,
) -> None:
    """Export a home's curated images and their captions, in Hugging Face's imagefolder layout.

    The folder gets the images that `t2i/captioned` kept, without forgotten ones, and a `metadata.jsonl` with
    the columns `file_name`, `text`, `source`, `topic`, `width` and `height`. Images are not re-encoded.

    Examples:

    - `nextscale export-dataset -o my-dataset`
    - `nextscale run --recipe finetune --set sources.t2i.uri=./my-dataset --home ./tuned`: train on it
    """
    require_new_folder(out)
    from nextscale.assets.home.forgotten import merge_forgotten
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    folders = _curated_folders(workspace)
    forgotten = set(merge_forgotten(workspace.recipe, workspace.home).forgotten)
    unfinished = out / UNFINISHED
    for left in (unfinished / IMAGES, out / IMAGES):  # by an export that was killed
        shutil.rmtree(left, ignore_errors=True)
    try:
        written, skipped = _write(unfinished, folders, forgotten)
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)  # a full disk must not stay full
        raise
    for name in (IMAGES, METADATA):
        (unfinished / name).replace(out / name)
    shutil.rmtree(unfinished)
    note = f"; {skipped:,} forgotten and left out" if skipped else ""
    print(f"{out}: {written:,} captioned image{'s' * (written != 1)}{note}")


def _curated_folders(workspace: Workspace) -> list[str]:
    """The output folder of every partition.

    Raises:
        UserError: a partition is missing, stale or has failed a check.
    """
    statuses = [status for status in workspace.statuses() if status.asset == ASSET]
    if not statuses or not all(status.is_usable for status in statuses):
        fix = f"Run: nextscale run --select {ASSET} --home {shlex.quote(workspace.home)}"
        raise UserError("curation has not finished for the current recipe", workspace.home, fix)
    return [status.folder for status in statuses if status.folder]


def _write(target: Path, folders: Sequence[str], forgotten: set[str]) -> tuple[int, int]:
    """Write the images and their metadata; return how many were written, and how many were forgotten."""
    from nextscale.infra.document import ImageSegment, TextSegment, format_id

    (target / IMAGES).mkdir(parents=True)
    written = skipped = 0
    with (target / METADATA).open("w", encoding="utf-8") as metadata:
        for document, media in (pair for folder in folders for pair in _documents(folder)):
            if (name := format_id(document.sample_id)) in forgotten:
                skipped += 1
                continue
            (caption,) = (one for one in document.segments if isinstance(one, TextSegment))
            (image,) = (one for one in document.segments if isinstance(one, ImageSegment))
            # Not the source's name, which may repeat, be no file name, or point outside the folder.
            path = f"{IMAGES}/{name}{Path(image.member).suffix}"
            (target / path).write_bytes(media[image.member])
            origin = {key: document.metadata.get(key) for key in ("source", "topic")}
            size = {"width": image.width, "height": image.height}
            print(json.dumps({"file_name": path, "text": caption.text} | origin | size), file=metadata)
            written += 1
    return written, skipped


def _documents(folder: str) -> Iterator[tuple[Document, Media]]:
    """The documents of one partition.

    Raises:
        UserError: its tars are damaged.
    """
    from nextscale.infra.manifest import read_manifest
    from nextscale.jobs.formats.curated_tars import iter_unit

    fix = f"Delete this folder, then run: nextscale run --select {ASSET}"
    manifest, found = read_manifest(folder), 0
    try:
        for tar in manifest.paths(".tar"):
            for pair in iter_unit(folder, tar):
                found += 1
                yield pair
    except (tarfile.TarError, ValueError) as error:
        raise UserError(f"{tar} is damaged", folder, fix) from error
    if found != manifest.counts.kept:  # a tar that is cut between two members reads without an error
        raise UserError(f"its tars have {found:,} of {manifest.counts.kept:,} images", folder, fix)
