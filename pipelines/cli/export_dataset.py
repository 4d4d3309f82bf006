"""Implement `nextscale export-dataset`, which writes a home's curated data for other tools."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Literal

import typer

from nextscale.infra.families import SPECS, ExportedFamily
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
    family: Annotated[
        ExportedFamily,
        typer.Option("--family", help="Family of the data to export."),
    ] = "t2i",
) -> None:
    """Export the curated images, edits or dialogues as a dataset, with licences, credits and a data card.

    The dataset has the images that `t2i/captioned` kept, except those that were forgotten or deleted from the
    source. Each image has the columns `text`, `source`, `topic`, `width`, `height`, `license`, `author` and
    `origin`. Hugging Face's `datasets` can load every format. If the recipe sets `curation.redact`, the
    images' EXIF data is removed.

    Edits and dialogues need `--format parquet`. An edit has the columns `input_images`, `instruction` and
    `output_image`, and a dialogue has `messages` and `images`.

    Examples:

    - `nextscale export-dataset -o my-dataset`
    - `nextscale export-dataset -o my-shards --format webdataset`
    - `nextscale export-dataset -o my-edits --family edit --format parquet`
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
            workspace,
            out / UNFINISHED,
            family,
            form,
            lambda line: print("warning:", line, file=sys.stderr),
            report,
        )
    written = records.licences.total()
    notes = [f"{number:,} {why} and left out" for why, number in records.left_out.items()]
    notes += [f"{records.converted:,} converted to JPEG or PNG"] * bool(records.converted)
    print("; ".join([f"{out}: {written:,} {SPECS[family].noun}{'s' * (written != 1)}", *notes]))
