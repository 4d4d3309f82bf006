"""Implement `nextscale export-dataset`, which writes a home's curated images and captions for other tools."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Literal

import typer

from nextscale.pipelines.cli.options import HomeOption
from nextscale.pipelines.cli.output_file import UNFINISHED, require_new_folder


def export_dataset(
    out: Annotated[Path, typer.Option("--out", "-o", help="Folder to create.")],
    home: HomeOption = None,
    form: Annotated[
        Literal["imagefolder", "webdataset", "parquet"],
        typer.Option(
            "--format", help="`imagefolder` writes one file per image; the other formats write 500 MB shards."
        ),
    ] = "imagefolder",
) -> None:
    """Export the curated images as a dataset, with captions, licences, credits and a data card.

    The dataset has the images that `t2i/captioned` kept, except those that were forgotten or deleted from the
    source. Each image has the columns `text`, `source`, `topic`, `width`, `height`, `license`, `author` and
    `origin`. Hugging Face's `datasets` can load every format. If the recipe sets `curation.redact`, the
    images' EXIF data is removed.

    Examples:

    - `nextscale export-dataset -o my-dataset`
    - `nextscale export-dataset -o my-shards --format webdataset`
    - `nextscale run --recipe finetune --set sources.t2i.uri=./my-dataset --home ./tuned`: train on it
    """
    require_new_folder(out)
    from nextscale.pipelines.api.views import make_view
    from nextscale.pipelines.datasets.export import export
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    with make_view() as view:
        report = view.watch("export-dataset", None)
        records = export(
            workspace, out / UNFINISHED, form, lambda line: print("warning:", line, file=sys.stderr), report
        )
    written = records.licences.total()
    notes = [f"{number:,} {why} and left out" for why, number in records.left_out.items()]
    notes += [f"{records.converted:,} converted to JPEG or PNG"] * bool(records.converted)
    print("; ".join([f"{out}: {written:,} captioned image{'s' * (written != 1)}", *notes]))
