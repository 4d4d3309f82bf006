"""Add content keys to the corrections of release 0.5.0, which identified records only by their sample ids.

The keys come from the stored measures, which still list a record after its caption has been edited. They do
not enter the hash of the corrections, so no output becomes stale.
"""

from __future__ import annotations

from contextlib import suppress

from nextscale.assets.home.corrections import change_log, read_corrections
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.jobs.curate.content_keys import list_stored_outputs
from nextscale.jobs.curate.corrections.follow import MEASURED_BY, Listing, read_contents
from nextscale.jobs.curate.corrections.log import Action, Contents, Log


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


def _list_lacking(action: Action, contents: Contents) -> set[int]:
    return set(map(parse_id, set(action.records).difference(*contents.values())))
