"""Implement `nextscale export-dataset`, which writes a home's curated data for other tools."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, Literal

import typer

from nextscale.infra.families import ExportedFamily
from nextscale.pipelines.cli.arguments.options import HomeOption, WhereOption, parse_where
from nextscale.pipelines.cli.arguments.output_file import UNFINISHED, require_new_folder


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
    where: WhereOption = None,
    records: Annotated[
        Path | None,
        typer.Option(
            exists=True, dir_okay=False, help="A text file with one name or sample id to export on each line."
        ),
    ] = None,
    images: Annotated[
        Literal["crops", "originals"],
        typer.Option(help="Export cropped images as the model trains on them, or whole from the source."),
    ] = "crops",
) -> None:
    """Export a family's curated documents as a dataset, with licences, credits and a data card.

    By default, these are the captioned images after your corrections, unless they were forgotten or deleted
    from the source. Each image has the columns `text`, `source`, `topic`, `width`, `height`, `license`,
    `author` and `origin`. Hugging Face's `datasets` can load every format.

    Images lose their private metadata, such as the GPS position. URLs lose their passwords and tokens, and
    e-mail addresses in texts are redacted. Credits stay, and your source files are not changed.

    All other families need `--format parquet`. For example, an edit has the columns `input_images`,
    `instruction` and `output_image`, and a dialogue has `messages` and `images`.

    Examples:

    - `nextscale export-dataset -o my-dataset`
    - `nextscale export-dataset -o my-cats --where topic=cats --images originals`
    - `nextscale export-dataset -o my-shards --format webdataset`
    - `nextscale export-dataset -o my-edits --family edit --format parquet`
    - `nextscale run --recipe finetune --set sources.t2i.uri=./my-dataset --home ./tuned`: train on it
    """
    require_new_folder(out)
    from nextscale.pipelines.api.views import make_view
    from nextscale.pipelines.datasets.choices import Choices
    from nextscale.pipelines.datasets.export import export
    from nextscale.pipelines.workspace.home import resume

    lines = records.read_text("utf-8-sig", "replace").splitlines() if records else None
    choices = Choices(parse_where(where), lines and list(filter(None, map(str.strip, lines))), images)
    workspace = resume(home)
    with make_view() as view:
        report = view.watch("export-dataset", None)
        exported = export(
            workspace,
            out / UNFINISHED,
            family,
            form,
            lambda line: print("warning:", line, file=sys.stderr),
            report,
            choices,
        )
    print(f"{out}: {exported.summary}")
