"""Add the content keys that corrections of release 0.5.0 lack, and the outlines that 0.6.0 lacks too.

Both come from the stored outputs, which still list a record after its texts have been edited. They do not
enter the hash of the corrections, so no output becomes stale.
"""

from __future__ import annotations

from contextlib import suppress

from nextscale.assets.home.corrections import change_log, read_corrections
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.content_keys import list_stored_outputs
from nextscale.jobs.curate.corrections.follow import MEASURED_BY, Listing, read_contents
from nextscale.jobs.curate.corrections.log import Action, Contents, Log
from nextscale.jobs.curate.corrections.outlines import read_outlines


def add_missing_contents(home: str, key: str, drop: str | None) -> None:
    """Store the content keys that a family's corrections lack, if the asset `key` measures or corrects it."""
    family, _, name = key.partition("/")
    stage = SOURCE_SPECS[family].measuring_stage if family in SOURCE_SPECS else ""
    if stage not in MEASURED_BY or not (key == stage or name.startswith("corrected")):
        return
    actions = []
    with suppress(UserError):  # The correcting stage reports a damaged file.
        actions = [one for one in read_corrections(home).actions if one.family == family and one.edition == 1]
    area = storage.join(home, "curated", stage, (drop or "") if key == stage else "")
    found: dict[int, Contents] = {one.number: one.contents for one in actions}
    for folder in (
        list_stored_outputs(area) if any(_list_lacking(one, one.contents) for one in actions) else ()
    ):
        listing = Listing(stage, folder, folder)
        for action in actions:
            if ids := _list_lacking(action, found[action.number]):
                found[action.number] = read_contents([listing], ids, {}) | found[action.number]

    def complete(log: Log) -> Log:
        new = (
            one.model_copy(update={"contents": found.get(one.number, one.contents)}) for one in log.actions
        )
        return Log(last_number=log.last_number, actions=tuple(new), withdrawn=log.withdrawn)

    if any(found[one.number] != one.contents for one in actions):
        change_log(home, complete)


def add_missing_outlines(home: str, key: str) -> None:
    """Store the outlines that the corrected texts of release 0.6.0 lack, if the asset `key` corrects them."""
    family, _, name = key.partition("/")
    if not name.startswith("corrected") or SPECS[family].texts.is_single:
        return
    actions = []
    with suppress(UserError):  # The correcting stage reports a damaged file.
        actions = [one for one in read_corrections(home).actions if one.family == family]
    ids = {
        parse_id(id_) for one in actions for id_, own in one.records.items() if own.texts and not own.outline
    }
    outputs = list_stored_outputs(storage.join(home, "curated", family)) if ids else []
    written = (
        one for one in outputs if not one.startswith(storage.join(home, "curated", family, "corrected"))
    )
    if not (outlines := read_outlines((one for one in written if read_manifest(one).paths(".tar")), ids)):
        return

    def complete(action: Action) -> Action:
        records = {
            id_: one.model_copy(update={"outline": one.outline or outlines.get(parse_id(id_), ())})
            for id_, one in action.records.items()
        }
        return action.model_copy(update={"records": records}) if action.kind == "text" else action

    change_log(
        home,
        lambda log: Log(
            last_number=log.last_number, actions=tuple(map(complete, log.actions)), withdrawn=log.withdrawn
        ),
    )


def _list_lacking(action: Action, contents: Contents) -> set[int]:
    return set(map(parse_id, set(action.records).difference(*contents.values())))
