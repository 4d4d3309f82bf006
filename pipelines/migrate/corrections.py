"""Complete a home's stored corrections, so that each finds its record after the record is renamed or edited.

Corrections of 0.5.0 lack their records' content keys, and those of 0.5.0 and 0.6.0 lack the outlines.
Both come from the stored outputs, which still list a record after its texts have been edited. They do not
enter the hash of the corrections, so no output becomes stale.
"""

from __future__ import annotations

from nextscale.assets.home.corrections import read_corrections
from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.content_keys import list_stored_outputs
from nextscale.jobs.curate.corrections.follow import MEASURED_BY, Listing, read_contents
from nextscale.jobs.curate.corrections.log import FILE, Action, Log
from nextscale.jobs.curate.corrections.outlines import read_outlines


def complete_corrections(home: str) -> None:
    """Store a home's corrections with all content keys and outlines that its outputs can give."""
    log = read_corrections(home)
    actions = {one.number: one for one in log.actions}
    for family in sorted({one.family for one in log.actions}):
        for complete in (_add_contents, _add_outlines):
            own = [one for one in actions.values() if one.family == family]
            actions |= {one.number: one for one in complete(home, family, own)}
    if tuple(actions.values()) != log.actions:
        new = Log(last_number=log.last_number, actions=tuple(actions.values()), withdrawn=log.withdrawn)
        storage.publish_bytes(storage.join(home, FILE), new.model_dump_json(indent=1).encode())


def _add_contents(home: str, family: str, actions: list[Action]) -> list[Action]:
    stage = SOURCE_SPECS[family].measuring_stage if family in SOURCE_SPECS else ""
    actions = [one for one in actions if one.edition == 1 and stage in MEASURED_BY and _list_lacking(one)]
    for folder in list_stored_outputs(storage.join(home, "curated", stage)) if actions else ():
        for number, action in enumerate(actions):
            if ids := _list_lacking(action):
                contents = read_contents([Listing(stage, folder, folder)], ids, {}) | action.contents
                actions[number] = action.model_copy(update={"contents": contents})
    return actions


def _list_lacking(action: Action) -> set[int]:
    return set(map(parse_id, set(action.records).difference(*action.contents.values())))


def _add_outlines(home: str, family: str, actions: list[Action]) -> list[Action]:
    actions = [one for one in actions if one.kind == "text" and not SPECS[family].texts.is_single]
    ids = {
        parse_id(id_) for one in actions for id_, own in one.records.items() if own.texts and not own.outline
    }
    area = storage.join(home, "curated", family)
    written = (
        one for one in (list_stored_outputs(area) if ids else ()) if not one.startswith(f"{area}/corrected")
    )
    outlines = read_outlines((one for one in written if read_manifest(one).paths(".tar")), ids)
    return [
        action.model_copy(
            update={
                "records": {
                    id_: one.model_copy(update={"outline": one.outline or outlines.get(parse_id(id_), ())})
                    for id_, one in action.records.items()
                }
            }
        )
        for action in actions
    ]
