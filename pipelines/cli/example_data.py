"""Implement `nextscale example-data`, which downloads a small dataset of several families."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.terminal_text import printable

_NOUNS = {"photos": "photo", "edits": "edit", "subjects": "photo", "videos": "video"}


def example_data(
    folder: Annotated[Path, typer.Argument(help="Folder to write to. It may hold other files.")] = Path(
        "data"
    ),
    photos: Annotated[
        Path | None,
        typer.Option("--photos", metavar="DIR", help="Use your photos, with a subfolder for each kind."),
    ] = None,
    subjects: Annotated[
        Path | None,
        typer.Option("--subjects", metavar="DIR", help="Use your subjects, with a subfolder for each one."),
    ] = None,
    videos: Annotated[Path | None, typer.Option("--videos", metavar="DIR", help="Use your videos.")] = None,
) -> None:
    """Download a small, openly licensed set of photos, edits, subjects and videos, with their credits.

    The command downloads about 20 MB. It writes 96 photos of four kinds of fruit and vegetable, 48 edits that
    it computes from further photos, eight DreamBooth subjects, three short videos, and `CREDITS.md`. It then
    prints the command that trains a model on all of them. It overwrites none of your files.

    If a download fails, the other data is still written, and the exit code is 1. Run the command again to
    continue. The downloads have been tested against a local server, but not against the publishers' servers.

    With `--photos`, `--subjects` or `--videos`, that data is chosen from your folder instead of downloaded.

    Examples:

    - `nextscale example-data`: write to `./data`
    - `nextscale example-data ./mine --photos ./holiday`: use your photos, and compute the edits from them
    """
    from nextscale.jobs.ingest.sources.survey.file_types import format_count
    from nextscale.jobs.sample_data.example_data.credits import CREDITS
    from nextscale.jobs.sample_data.example_data.write import write_example_data
    from nextscale.pipelines.api.views import make_view

    supplied = {"photos": photos, "subjects": subjects, "videos": videos}
    with make_view() as view:

        @contextmanager
        def watch(name: str) -> Iterator[Reporter]:
            try:
                yield view.watch(name, None)
            finally:
                view.unwatch(name, None)

        result = write_example_data(
            folder, {name: path for name, path in supplied.items() if path}, watch=watch
        )
    for name, error in result.failures.items():
        alternative = "" if supplied[name] else f", or use a folder of your own with --{name} DIR"
        print(printable(f"error: {name}: {error}{alternative}"), file=sys.stderr)
    if any(not supplied[name] for name in result.failures):
        print("Without the internet, try `make demo` or `nextscale demo`: it needs no data.", file=sys.stderr)
    if result.counts:
        for name, count in result.counts.items():
            print(printable(f"{folder / name}: {format_count(count, _NOUNS[name])}"))
        print(printable(f"{folder / CREDITS}: authors and licences"))
        print(f"\nto train on this data:\n\n{_format_commands(folder, result.counts)}")
    if result.failures:
        raise typer.Exit(1)


def _format_commands(folder: Path, names: Iterable[str]) -> str:
    """Format the command that trains on some subfolders, with its short form if that reads just these."""
    from nextscale.jobs.ingest.sources.survey.reading import (
        format_commands,
        format_short_command,
        read_folder,
    )
    from nextscale.jobs.ingest.sources.survey.setting import set_uri_option
    from nextscale.jobs.sample_data.example_data.write import FAMILIES

    written, short = {name: FAMILIES[name] for name in names}, ""
    with suppress(UserError):
        if {one.name: one.family for one, _ in read_folder(str(folder)).members} == written:
            short = format_short_command(str(folder))
    options = (set_uri_option(family, str(folder / name)) for name, family in written.items())
    return format_commands(short, f"nextscale run --recipe unified {' '.join(options)}")
