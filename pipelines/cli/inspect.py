"""Implement `nextscale inspect`, which describes the data at a URI and proposes a recipe that reads it."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_args

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.splits import TRAIN, VALIDATION
from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.cli.arguments.options import JsonOption, require_family
from nextscale.pipelines.cli.formatting.inspect_collection import (
    describe_collection,
    describe_records,
    format_collection,
)

if TYPE_CHECKING:
    from nextscale.jobs.ingest.sources.survey.collection import Collection
    from nextscale.jobs.ingest.sources.survey.coverage import Coverage
    from nextscale.jobs.ingest.sources.survey.inventory import Summary
    from nextscale.jobs.ingest.sources.survey.preview import Preview
    from nextscale.jobs.ingest.sources.survey.proposal import Proposal
    from nextscale.jobs.ingest.sources.survey.recognise import Find
    from nextscale.jobs.ingest.sources.survey.setting import Setting

_RECIPE = Path(__file__).parents[1] / "recipes" / "folder.yaml"


def inspect(
    uri: Annotated[
        str,
        typer.Argument(
            help="A folder or file, on disk or at `s3://`, `gs://`, `az://` or `hf://`, or a Hub dataset."
        ),
    ],
    family: Annotated[
        str | None,
        typer.Option(
            "--family", metavar="FAMILY", help=f"Type of data to look for: {', '.join(SOURCE_SPECS)}."
        ),
    ] = None,
    kind: Annotated[
        str | None,
        typer.Option(
            "--kind", metavar="KIND", help="Read the data as this kind of source, such as `parquet`."
        ),
    ] = None,
    settings: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Override a setting of the source, such as `caption_key=title`. Repeatable.",
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Show what data a folder contains, and the recipe settings that read it.

    The command lists the files, reads a few records, and prints counts, five examples and the files that
    would be ignored. It needs no home, writes nothing, and does not download the URLs in a URL list. If the
    files can be read in several ways, it shows each. If it recognises no data, it says why and exits with 1.
    For a table, it then prints the columns and a mapping to fill in. It also says what it has only guessed,
    such as the direction of an edit, and which unused columns may matter.

    If the subfolders are datasets of several families, such as photos, edits and videos, the command lists
    each of them, and prints one command that trains on all. With `--family`, `--kind` or `--set`, it always
    reads the folder as a single dataset. `nextscale run FOLDER` does what this command proposes.

    Examples:

    - `nextscale inspect ./holiday`
    - `nextscale inspect OWNER/NAME --set config=NAME --json`: a dataset on the Hugging Face Hub, pinned
    - `nextscale inspect ./holiday --family video`: look at the videos, even if most files are images
    - `nextscale inspect s3://data/tables --kind parquet --set image_column=jpg --set caption_column=alt`
    - `nextscale inspect ./edits --family edit --set 'columns={before: a, after: b, instruction: c}'`
    """
    from nextscale.jobs.ingest.sources.survey.proposal import propose
    from nextscale.jobs.ingest.sources.survey.reading import recognise_folder, require_columns

    require_family(family)
    overrides = settings or []
    is_mapped = any(re.match(r"(sources\.\w+\.)?columns[.=]", override) for override in overrides)
    configs = [
        found[1] for one in overrides if (found := re.fullmatch(r"(?:sources\.\w+\.)?config=(.*)", one))
    ]
    is_plain = not (kind or overrides)
    if is_plain and not family:
        proposal, collection = recognise_folder(uri)
        if collection:
            _print_collection(uri, collection, proposal, as_json)
            return
        assert proposal is not None
    else:
        proposal = propose(uri, family, kind or ("table" if is_mapped else None), (configs or [None])[-1])
    if not is_mapped:
        require_columns(proposal, uri)
    is_folder = not proposal.is_file and "tars" not in proposal.settings
    short = _format_short_command(uri, proposal.folder, family) if is_plain and is_folder else ""
    lines, result = _report_dataset(proposal, overrides, short)
    print(json.dumps(result) if as_json else "\n".join(lines))


def _format_short_command(uri: str, folder: str, family: str | None = None) -> str:
    """Format `nextscale run FOLDER` for an inspected URI. A remote folder is named in full, and pinned."""
    from nextscale.jobs.ingest.sources.survey.reading import format_short_command

    short = format_short_command(folder if storage.is_remote(folder) else uri)
    return f"{short} --family {family}" if short and family else short


def _print_collection(uri: str, collection: Collection, whole: Proposal | None, as_json: bool) -> None:
    """Print the report on a folder with several families.

    The JSON also has the fields of a single dataset. They describe the proposal for the `whole` folder, or
    the first dataset if the folder cannot be read as one.
    """
    from nextscale.jobs.ingest.sources.survey.reading import format_commands, format_long_command

    command = format_long_command(collection)
    if not as_json:
        commands = format_commands(_format_short_command(uri, collection.folder), command)
        print(*format_collection(collection), f"\nto train on all of them:\n\n{commands}", sep="\n")
        return
    first = collection.members[0][0].proposal
    try:
        _, result = _report_dataset(whole or first, [])
    except UserError:
        _, result = _report_dataset(first, [])
    print(json.dumps(result | describe_collection(collection, command)))


def _report_dataset(
    proposal: Proposal, overrides: list[str], short_command: str = ""
) -> tuple[list[str], dict[str, Any]]:
    """Read a sample of a single dataset, and return the report on it as lines of text and as JSON fields.

    `short_command` is the `nextscale run FOLDER` that reads the dataset in the same way, if there is one.
    """
    from nextscale.jobs.ingest.sources.survey.coverage import find_coverage, scan_proposal
    from nextscale.jobs.ingest.sources.survey.doubts import list_guesses, list_unused_columns
    from nextscale.jobs.ingest.sources.survey.preview import preview

    setting = _setting(proposal, overrides)
    alternatives = [_describe_alternative(find) for find in proposal.alternatives]
    try:
        listed = scan_proposal(proposal, setting)
    except UserError as error:
        if not alternatives or overrides:
            raise
        raise UserError(
            error.what, error.where, f"{error.fix}. Or read {_as_line(alternatives[0])}"
        ) from error
    seen = preview(setting, listed.shards)
    source = {"kind": setting.kind} | setting.source.model_dump(mode="json", exclude_defaults=True)
    if setting.root.folder.startswith("hf://") and listed.splits and "splits" not in source:
        source["splits"] = _state_splits(listed.splits)
    guesses, unused = list(list_guesses(proposal, setting)), list_unused_columns(setting, listed.shards)
    recipe, command, training = _suggest_usage(setting, source, seen)
    coverage = find_coverage(proposal, listed)
    lines = list(_lines(proposal, setting, listed.summary, coverage, seen))
    lines += _format_doubts(guesses, unused)
    if alternatives:
        lines += ["\nthe same files can also be read:", *(f"  {_as_line(one)}" for one in alternatives)]
    if short_command:
        lines += _suggest_new_model(proposal, seen, short_command)
    lines.append(f"\nin a recipe:\n\n{recipe}\n\nor to curate it now:\n\n{command}")
    if training:
        lines.append(
            f"\nor to fine-tune on it (for photographs, add --set model.pretrained=flowers-v2):\n\n{training}"
        )
    result: dict[str, Any] = {
        "family": setting.family,
        "source": source,
        "found": str(proposal.found) if proposal.found else None,
        "also_found": [str(find) for find in proposal.others],
        "also_read": coverage.also_read,
        "alternatives": alternatives,
        "guesses": guesses,
        "unused_columns": unused,
        "splits": dict(listed.splits),
        "files": listed.summary.model_dump(exclude={"part"}),
        "ignored": {entry.name: entry.reason for entry in listed.entries if entry.reason},
    }
    commands = {"command": command, "training_command": training}
    return lines, result | asdict(seen) | {"recipe": recipe} | commands


def _suggest_new_model(proposal: Proposal, seen: Preview, short_command: str) -> list[str]:
    """Return the lines with the commands that train a new model on a dataset, if a shipped recipe does."""
    from nextscale.jobs.ingest.sources.survey.reading import (
        format_commands,
        format_long_command,
        read_dataset,
    )

    try:
        command = format_long_command(read_dataset(proposal, seen))
    except UserError:
        return []
    return [f"\nto train a new model on it:\n\n{format_commands(short_command, command)}"]


def _state_splits(uses: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the setting `splits` that spells out the detected use of each split."""
    named = {"train": TRAIN, "held_out": VALIDATION}
    found = {key: [name for name, use in uses.items() if use == wanted] for key, wanted in named.items()}
    # Records outside all splits have no name, so only the detection can choose them.
    return {key: names for key, names in found.items() if names and all(names)}


def _format_doubts(guesses: list[str], unused: list[str]) -> Iterator[str]:
    if guesses:
        yield "\nguessed:"
        yield from (f"  {printable(guess)}" for guess in guesses)
    if unused:
        yield f"\nunused columns that can change what a record means: {printable(', '.join(unused)[:400])}"
        yield "  to choose rows by one: --set 'where={COLUMN: {min: 5}}' or --set 'where={COLUMN: [VALUE]}'"


def _suggest_usage(setting: Setting, source: dict[str, Any], seen: Preview) -> tuple[str, str, str | None]:
    """Return a recipe snippet for a source, a command that curates it, and one that trains on it, if any."""
    from nextscale.jobs.common.vlm.settings import SUGGESTED_MODEL
    from nextscale.jobs.ingest.sources.survey.setting import flow_yaml, set_option
    from nextscale.jobs.recipe.fit_section import JoiningFamily

    curation = dict(SOURCE_SPECS[setting.family].curation_for_preview)
    sections = {"sources": source} | ({"curation": curation} if curation else {})
    recipe = "\n".join(f"{name}:\n  {setting.family}: {flow_yaml(own)}" for name, own in sections.items())
    options = " ".join(set_option(f"{name}.{setting.family}", own) for name, own in sections.items())
    # Without captions, `run` needs a model to write them.
    if setting.family == BASE_FAMILY and seen.sampled and not seen.captioned:
        captioner = {"kind": "transformers", "model": SUGGESTED_MODEL}
        recipe += f"\nvlm: {flow_yaml(captioner)}"
        options += f" {set_option('vlm', captioner)}"
    command = f"nextscale run --recipe folder {options} --select {SOURCE_SPECS[setting.family].preview_stage}"
    training = f"nextscale run --recipe finetune --set sources.t2i=null {options}"
    return recipe, command, training if setting.family in get_args(JoiningFamily) else None


def _describe_alternative(find: Find) -> dict[str, Any]:
    """Describe another plausible reading of the inspected files, with the source that reads them so."""
    return {"holds": find.contents.holds, "family": find.contents.family, "source": find.settings}


def _as_line(alternative: dict[str, Any]) -> str:
    from nextscale.jobs.ingest.sources.survey.setting import set_option

    option = set_option(f"sources.{alternative['family']}", alternative["source"])
    return f"as {printable(alternative['holds'])}: {option}"


def _setting(proposal: Proposal, overrides: list[str]) -> Setting:
    """Apply the user's overrides to the proposed source, and validate it as `nextscale run` would."""
    from nextscale.jobs.ingest.sources.settings import Listed
    from nextscale.jobs.ingest.sources.survey.setting import Setting, flow_yaml
    from nextscale.pipelines.workspace.recipes.reading import read_recipe

    key = f"sources.{proposal.family}"
    own = [f"{key}.{override.removeprefix(f'{key}.')}" for override in overrides]
    recipe = read_recipe(str(_RECIPE), [f"{key}={flow_yaml(proposal.settings)}", *own])
    source = getattr(recipe.sources, proposal.family)
    if not isinstance(source, Listed):
        raise UserError(f"a source of kind {source.kind!r} has no files to inspect", "--kind")
    return Setting(proposal.family, source)


def _lines(
    proposal: Proposal, setting: Setting, files: Summary, coverage: Coverage, seen: Preview
) -> Iterator[str]:
    found = f"{proposal.found}; " if proposal.found else ""
    yield printable(f"{setting.root.folder}: {found}family {setting.family}, kind {setting.kind}")
    if proposal.is_file:
        yield "a source is a folder, so the following is about the folder that holds this file"
    yield from map(printable, coverage.lines())
    yield ""
    yield from files.lines("")
    yield ""
    yield describe_records(setting.family, seen)
    for example in seen.examples:
        yield printable(f"  {example.name}" + (f" ({example.about})" if example.about else ""))
        if example.caption or not example.problem:
            yield printable(f"    {example.caption or '(no caption)'}")
        if example.problem:
            yield printable(f"    problem: {example.problem}")
