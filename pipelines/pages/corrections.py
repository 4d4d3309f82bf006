"""Serve the routes that correct records, and the Corrections page, which lists, undoes and applies them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Annotated, Literal

from fastapi import APIRouter, Form, Request, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.home.corrections import MAX_RECORDS, read_corrections, undo_action
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.outputs.document import parse_id
from nextscale.jobs.curate.corrections.log import Correction, Kind, Target
from nextscale.pipelines.pages.catalogues import Record, Search, hash_text
from nextscale.pipelines.pages.data_filters import read_filters
from nextscale.pipelines.pages.home import Snapshot, Stage
from nextscale.pipelines.pages.launch_request import LaunchRequest
from nextscale.pipelines.pages.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.workspace.corrections import (
    apply_corrections,
    explain_refusal,
    list_affected_assets,
    make_target,
    may_be_copy,
)
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.matched_corrections import MatchedCorrections

_ACTIONS_SHOWN, _NAMES_SHOWN = 200, 3

Ids = Annotated[list[Annotated[str, Form(pattern="^([0-9a-f]{16}){1,2}$")]], Form()]

routes = APIRouter(prefix="/corrections")


def read_current_texts(
    site: Site, home: Snapshot, family: str, records: Sequence[Record], log: MatchedCorrections
) -> dict[int, list[str]]:
    """Return the texts of each record's document as they will be after all corrections, by sample id.

    A record without a document has the texts of its catalogue row.
    """
    stages = (one for one in home.stages.values() if one.family == family and one.asset.tokens)
    drops = {one.made.partition for one in records}
    outputs = [
        made
        for stage in stages
        for drop, made in stage.outputs.items()
        if drop is None or not drops.isdisjoint((drop, None))
    ]
    if SPECS[family].names_only_stage and all(
        one.row.get("instruction") and "correction" not in one.row for one in records
    ):
        outputs = []  # These rows have their whole text, so the tars of all drops need not be read.
    # The uncorrected documents come last, so that a correction that is being undone does not show.
    outputs.sort(key=lambda made: not made.asset.corrects)
    stored = site.catalogues.find_texts(outputs, [one.row["sample_id"] for one in records])
    found = {}
    for row in (record.row for record in records):
        names = (
            ("instruction", "reasoning")
            if row.get("instruction")
            else ("text" if row.get("text") else "caption",)
        )
        is_partial = SPECS[family].texts.in_catalogue == "excerpt"
        own = [] if is_partial else [row.get(name) or "" for name in names if name in row]
        texts = dict(enumerate(stored.get(row["sample_id"]) or own))
        texts |= log.wanted.get(family, {}).get(row["sample_id"], Correction()).texts
        found[row["sample_id"]] = [texts.get(number, "") for number in range(max(texts, default=-1) + 1)]
    return found


@routes.get("")
def corrections(site: Here) -> Response:
    """Render the list of corrections, with the assets that applying the pending ones will build again."""
    home, log = site.home.look(), read_log_or_empty(site)
    affected = list_affected_assets(Workspace(site.home.uri, home.project.recipe)) if log.unapplied else []
    return site.page(
        "corrections",
        log=log,
        actions=log.actions[::-1][:_ACTIONS_SHOWN],
        names_shown=_NAMES_SHOWN,
        forgotten=home.forgotten,
        affected=affected,
        trainings=[key for key in affected if key.startswith("training/")],
    )


@routes.post("/add/{key:path}")
def add(
    request: Request,
    site: Here,
    key: str,
    change: Annotated[Literal["reject", "keep", "reset", "replace", "edit"], Form()],
    sample: Ids = [],  # noqa: B006
    everything: Annotated[bool, Form()] = False,
    find: Annotated[str, Form()] = "",
    replacement: Annotated[str, Form()] = "",
    text: Annotated[list[str], Form()] = [],  # noqa: B006
    shown: Annotated[list[str], Form()] = [],  # noqa: B006
    record: str = "",
) -> Response:
    """Add a pending correction of the chosen records, or of `everything` that matches the URL's filters.

    Each `sample` is a sample id, and may be followed by the `hash_text` of a record's name, which tells
    identical files apart. `replace` changes each `find` in the records' texts to `replacement`. `edit` and
    `keep` save one record's `text`s, unless they still have the hashes that the page had `shown`. The
    response leads back to the gallery, or to the page of the `record` that the URL names.
    """
    home = site.home.look()
    stage, log = (
        home.stage(key),
        MatchedCorrections(home.project, home.places, read_corrections(site.home.uri)),
    )
    chosen = _select_records(site, home, stage, request.query_params, None if everything else sample)
    family, records = str(stage.family), _select_allowed(home, chosen, change)
    actions: list[tuple[Kind, dict[str, Target]]] = []
    if change in ("reject", "keep", "reset"):
        actions.append((change, {one.sample_id: make_target(one.row["source"], {}) for one in records}))
    if change == "replace":
        if not find:
            raise UserError("is empty", "find", "Type the text to replace")
        current = read_current_texts(site, home, family, records, log)
        if not (targets := _replace_in_texts(records, current, find, replacement)):
            raise UserError("no text would change", "find", "Check the text; its case matters")
        actions.append(("text", targets))
    elif change in ("edit", "keep"):
        # Another tab may have changed the other texts since this page was loaded.
        typed = {at: new for at, new in enumerate(text) if [hash_text(new)] != shown[at : at + 1]}
        if typed:
            actions.append(("text", {records[0].sample_id: make_target(records[0].row["source"], typed)}))
    if actions:
        log.add(family, actions)
    query = {**request.query_params, "skipped": str(len(chosen) - len(records) or "")}
    return RedirectResponse(_link_back(key, query, record), 303)


@routes.post("/undo/{key:path}")
def undo(
    request: Request,
    site: Here,
    key: str,
    number: Annotated[int, Form()],
    is_redo: Annotated[bool, Form()] = False,
) -> Response:
    """Undo or redo an action, and lead back to the gallery of `key` or, without one, to the list."""
    undo_action(site.home.uri, number, is_redo=is_redo)
    query = request.query_params
    return RedirectResponse(_link_back(key, query, query.get("record", "")) if key else "/corrections", 303)


@routes.post("/apply")
def apply(site: Here, train: Annotated[bool, Form()] = False) -> Response:
    """Apply the pending corrections, and queue a run up to the corrected documents, or of everything."""
    site.commands.require_settled()
    keys = apply_corrections(resume(site.home.uri))
    site.home.look()
    site.reload()
    if keys or train:
        site.commands.queue.submit([LaunchRequest(action="build", target="" if train else ",".join(keys))])
    return RedirectResponse("/", 303)


def _select_records(
    site: Site, home: Snapshot, stage: Stage, query: Mapping[str, str], samples: Sequence[str] | None
) -> list[Record]:
    """Return the records with the given ids, or all that match the filters if `samples` is None."""
    if not stage.has_records or samples == []:
        raise UserError("no record is selected", fix="Select some records first")
    if samples is None:
        filters = read_filters(site, home, stage, query)
        if filters.encoder:
            raise UserError("a search by similarity matches every image", fix="Select the records instead")
        outputs, search, facets = filters.outputs, replace(filters.search, order=""), filters.facets
    else:
        outputs, search, facets = (
            stage.chosen(query.get("drop", "")),
            Search(ids=tuple(parse_id(one[:16]) for one in samples)),
            {},
        )
    if (total := site.catalogues.search(outputs, search, facets, 0, 0).total) > MAX_RECORDS:
        raise UserError(
            f"{total:,} records match, and the limit is {MAX_RECORDS:,}", fix="Use a threshold instead"
        )
    if not total:
        raise UserError("no record matches", fix="Reload the page: the stage may have been rebuilt")
    found = site.catalogues.search(outputs, replace(search, is_whole=True), facets, 0, total).records
    wanted = set(samples or ())
    return [one for one in found if not wanted or wanted & {one.sample_id, one.key}] or found


def _select_allowed(home: Snapshot, records: list[Record], change: str) -> list[Record]:
    """Return the records to which a change can apply, or raise a `UserError` if there are none."""

    def explain(record: Record) -> str | None:
        key, row = record.made.asset.key, record.row
        if change == "keep" and (why := explain_refusal(home.project.recipe, key, row)):
            return f"cannot be kept, because {why}"
        is_refused = change == "reject" and may_be_copy(key, row)
        return f"is already left out, as {row['reason']}" if is_refused else None

    refusals = list(map(explain, records))
    if all(refusals):
        raise UserError(str(refusals[0]), records[0].row["source"])
    return [one for one, why in zip(records, refusals, strict=True) if not why]


def _replace_in_texts(
    records: Sequence[Record], current: Mapping[int, Sequence[str]], find: str, replacement: str
) -> dict[str, Target]:
    """Return the new texts of the records in which a replacement changes something, by sample id."""
    targets = {}
    for one in records:
        texts = enumerate(current[one.row["sample_id"]])
        if changed := {at: new for at, old in texts if (new := old.replace(find, replacement)) != old}:
            targets[one.sample_id] = make_target(one.row["source"], changed)
    return targets


def _link_back(key: str, query: Mapping[str, str], record: str) -> str:
    if record:
        return link(f"/record/{key}", source=record, drop=query.get("drop"))
    return link(f"/data/{key}", **query)
