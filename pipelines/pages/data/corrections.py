"""Serve the routes that correct records, and the Corrections page, which lists, undoes and applies them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal

from fastapi import APIRouter, Form, Request, Response
from fastapi.responses import JSONResponse, RedirectResponse

from nextscale.assets.home.corrections import find_obstacle, read_corrections, undo_action
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.corrections.log import Action, Kind, Target
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.data.catalogues import Record, hash_text
from nextscale.pipelines.pages.data.gallery_view import GalleryView
from nextscale.pipelines.pages.data.record_texts import Replacement, build_targets, read_current_texts
from nextscale.pipelines.pages.data.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.settings.setting_edits import describe_conflict
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.data.corrections import (
    apply_corrections,
    explain_refusal,
    make_target,
    may_be_copy,
    preview_corrections,
)
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import Workspace, resume

_ACTIONS_SHOWN, _NAMES_SHOWN, _CHANGES_SHOWN = 200, 3, 50

Ids = Annotated[list[Annotated[str, Form(pattern="^([0-9a-f]{16}){1,2}$")]], Form()]
Selection = Annotated[str, Form(pattern="^([0-9a-f]{32}( |$))*$")]
"""The keys of selected records, separated by spaces. They share one field, as a form has at most 1,000."""

routes = APIRouter(prefix="/corrections")


def report_or_redirect(request: Request, message: str, url: str, record: str = "") -> Response:
    """Answer the gallery's script with a message and the name of a record to show. Redirect other clients."""
    if "x-gallery" in request.headers:
        return JSONResponse({"message": message, "record": record})
    return RedirectResponse(url, 303)


def describe_skipped(count: int) -> str:
    """Return the message about the records that a correction has left alone, or "" if there are none."""
    why = "Either no correction can keep them, or they are already left out as copies or unreadable files."
    return f"The correction skipped {count:,} of the selected records. {why}" if count else ""


@routes.get("")
def corrections(site: Here) -> Response:
    """Render the list of corrections, with the assets that applying the pending ones will build again."""
    home, log = site.home.look(), read_log_or_empty(site)
    workspace, actions = Workspace(site.home.uri, home.project.recipe), log.log.history[::-1][:_ACTIONS_SHOWN]
    documents, rest = preview_corrections(workspace) if log.unapplied else ([], [])
    return site.page(
        "corrections",
        log=log,
        actions=[(one, find_obstacle(log.log, one, is_redo=one.state == "undone")) for one in actions],
        names_shown=_NAMES_SHOWN,
        forgotten=home.forgotten,
        documents=documents,
        rest=rest,
        trainings=[key for key in rest if key.startswith("training/")],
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
    selection: Selection = "",
    whole_words: Annotated[bool, Form()] = False,
    revision: Annotated[str, Form()] = "",
) -> Response:
    """Add a pending correction of the chosen records, or of `everything` that matches the URL's filters.

    Each `sample` is a sample id, and may be followed by the `hash_text` of a record's name, which tells
    identical files apart. `replace` changes each `find` in the records' texts to `replacement`. `edit` and
    `keep` save one record's `text`s, unless they still have the hashes that the page had `shown`. The
    response leads back to the gallery, or to the page of the `record` that the URL names.
    """
    view = _open_view(request, site, key)
    view.log.log.require_revision(revision)
    drop = "" if selection else request.query_params.get("drop", "")  # A selection can span drops.
    chosen = view.read_matches() if everything else view.read_selected(sample + selection.split(), drop)
    family, records = str(view.stage.family), _select_allowed(view.home, chosen, change)
    actions: list[tuple[Kind, dict[str, Target]]] = []
    if change in ("reject", "keep", "reset"):
        actions.append((change, {one.sample_id: make_target(one.row["source"], {}) for one in records}))
    if change == "replace":
        changes = Replacement(find, replacement, whole_words).list_changes(view, records)
        if not (targets := build_targets(changes)):
            raise UserError("no text would change", "find", "Check the text; its case matters")
        actions.append(("text", targets))
    elif change in ("edit", "keep"):
        # Another tab may have changed the other texts since this page was loaded.
        typed = {at: new for at, new in enumerate(text) if [hash_text(new)] != shown[at : at + 1]}
        if typed:
            _require_unchanged(view, records[0], typed, shown)
            actions.append(("text", {records[0].sample_id: make_target(records[0].row["source"], typed)}))
    if actions:
        view.log.add(family, actions)
    skipped = len(chosen) - len(records)
    titles = [Action(number=0, family=family, kind=kind, records=own).title for kind, own in actions]
    message = f"Saved: {' and '.join(titles)}. {describe_skipped(skipped)}" if titles else "Nothing changed."
    query = {**request.query_params, "skipped": str(skipped or "")}
    return report_or_redirect(request, message, _link_back(key, query, record))


@routes.post("/preview/{key:path}")
def preview(
    request: Request,
    site: Here,
    key: str,
    find: Annotated[str, Form()] = "",
    replacement: Annotated[str, Form()] = "",
    whole_words: Annotated[bool, Form()] = False,
    selection: Selection = "",
) -> Response:
    """Render what a replacement would change in the selected records, or else in all that match."""
    view, planned = _open_view(request, site, key), Replacement(find, replacement, whole_words)
    records = view.read_selected(selection.split()) if selection else view.read_matches()
    changes = planned.list_changes(view, records)
    return site.page(
        "replace_preview",
        replacement=planned,
        count=len(build_targets(changes)),
        examples=[(one.record.row["source"], planned.split(one.old)) for one in changes[:_CHANGES_SHOWN]],
        is_cut=len(changes) > _CHANGES_SHOWN,
        revision=view.log.log.revision,
    )


@routes.post("/undo/{key:path}")
def undo(
    request: Request,
    site: Here,
    key: str,
    number: Annotated[int, Form()],
    is_redo: Annotated[bool, Form()] = False,
    revision: Annotated[str, Form()] = "",
) -> Response:
    """Undo or redo an action, and lead back to the gallery of `key` or, without one, to the list.

    The request is refused if the corrections have changed since the page showed their `revision`.
    """
    action = undo_action(site.home.uri, number, is_redo=is_redo, revision=revision)
    query = request.query_params
    url = _link_back(key, query, query.get("record", "")) if key else "/corrections"
    message = f"{'Redone' if is_redo else 'Undone'}: {action.title}."
    return report_or_redirect(request, message, url, action.record_name)


@routes.post("/apply")
def apply(site: Here, train: Annotated[bool, Form()] = False) -> Response:
    """Apply the pending corrections, and queue a run up to the corrected documents, or of everything."""
    site.commands.require_settled()
    keys = apply_corrections(resume(site.home.uri))
    site.home.look()
    site.reload()
    if keys or train:
        site.commands.queue.submit([QueueEntry(action="build", target="" if train else ",".join(keys))])
    return RedirectResponse("/", 303)


@routes.post("/clear")
def clear_unmatched(site: Here) -> Response:
    """Add pending actions that clear the corrections whose records the data no longer has."""
    log = read_log_or_empty(site)
    for family, names in log.unmatched.items():
        log.add(family, [("reset", {format_id(id_): Target(name=name) for id_, name in names.items()})])
    return RedirectResponse("/corrections", 303)


def _require_unchanged(view: GalleryView, record: Record, typed: Mapping[int, str], shown: list[str]) -> None:
    """Raise a `UserError` if a text that the user has edited was changed after the page had shown it."""
    texts = read_current_texts(view.catalogues, view.home, str(view.stage.family), [record], view.log)
    for at, (now, then) in enumerate(zip(texts[record.row["sample_id"]], shown, strict=False)):
        if at in typed and hash_text(now) not in (then, hash_text(typed[at])):
            raise describe_conflict("text", repr(now[:200]))


def _open_view(request: Request, site: Site, key: str) -> GalleryView:
    """Return the view that a request's query describes. Damaged corrections raise a `UserError`."""
    home, log = site.home.look(), read_corrections(site.home.uri)
    # The shown corrections are already matched, but know the home's outputs only if there are any actions.
    matched = read_log_or_empty(site) if log.actions else MatchedCorrections(home.project, home.places, log)
    return GalleryView(site.catalogues, home, home.stage(key), matched, request.query_params)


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


def _link_back(key: str, query: Mapping[str, str], record: str) -> str:
    if record:
        return link(f"/record/{key}", source=record, drop=query.get("drop"))
    return link(f"/data/{key}", **query)
