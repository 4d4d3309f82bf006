"""This module reads and changes a home's corrections; `jobs/curate/corrections/log.py` defines their file.

Every change reads the file, and replaces it atomically, under a lock. So concurrent changes are all kept, a
kill loses at most the change in progress, and a damaged file is never overwritten.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from nextscale.infra.config.settings import prepare_dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, Family
from nextscale.infra.files import storage
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.curate.corrections.log import EDITION, FILE, Action, Contents, Kind, Log, Target, read_log

MAX_RECORDS = 100_000
"""The maximum number of records in one action. Use a filter for more records."""

_writing = threading.Lock()


def read_corrections(home: str) -> Log:
    """Read a home's corrections.

    Raises:
        UserError: the file is damaged.
    """
    return read_log(storage.join(home, FILE))


def add_actions(
    home: str,
    family: Family,
    actions: Sequence[tuple[Kind, Mapping[str, Target]]],
    contents: Sequence[Contents] = (),
) -> None:
    """Add pending actions, each with its records by sample id. `contents` has each action's content keys.

    Raises:
        UserError: an action has too many records, or the file is damaged.
    """
    if any(len(records) > MAX_RECORDS for _, records in actions):
        raise UserError(
            f"at most {MAX_RECORDS:,} records can be corrected at once", fix="Use a filter instead"
        )

    def add(log: Log) -> Log:
        keys = iter(contents)
        new = [
            Action(
                number=number,
                family=family,
                kind=kind,
                records=dict(records),
                contents=next(keys, {}),
                edition=EDITION,
            )
            for number, (kind, records) in enumerate(actions, log.last_number + 1)
        ]
        return Log(last_number=log.last_number + len(new), actions=(*log.actions, *new))

    change_log(home, add)


def undo_action(home: str, number: int, *, is_redo: bool = False) -> None:
    """Remove a pending action, or mark an applied action as undone. With `is_redo`, take that mark back.

    Raises:
        UserError: there is no such action, a later action has changed its texts again, or the file is
            damaged.
    """

    def undo(log: Log) -> Log:
        if not (action := next((one for one in log.actions if one.number == number), None)):
            raise UserError(f"there is no correction {number}", fix="It may have been undone already")
        if not is_redo and (later := _find_later_rewrite(log, action)):
            raise UserError(
                f"correction {later.number} has changed the same text again", fix="Undo that first"
            )
        left = [one for one in log.actions if is_redo or (one.number, one.state) != (number, "pending")]
        old, new = ("undone", "applied") if is_redo else ("applied", "undone")
        actions = (
            one.model_copy(update={"state": new}) if (one.number, one.state) == (number, old) else one
            for one in left
        )
        return Log(last_number=log.last_number, actions=tuple(actions))

    change_log(home, undo)


def mark_applied(home: str) -> None:
    """Let the pending actions affect the pipeline, and remove the actions that were undone."""

    def apply(log: Log) -> Log:
        left = (one.model_copy(update={"state": "applied"}) for one in log.actions if one.state != "undone")
        return Log(last_number=log.last_number, actions=tuple(left))

    change_log(home, apply)


def hash_applied_corrections(home: str) -> dict[str, str]:
    """Return the hash of each family's applied corrections.

    If their file is damaged, every family counts as corrected. The home can then still be inspected, but no
    run gets past the correcting stages, which report the file.
    """
    try:
        return read_corrections(home).hashes
    except UserError as error:
        storage.warn_once(str(error))
        return dict.fromkeys(FAMILIES, "unreadable")


def with_corrections(recipe: Recipe, hashes: Mapping[str, str]) -> Recipe:
    """Return the recipe with the given hash of each family's corrections."""
    if recipe._corrections == hashes:
        return recipe
    changed = recipe.model_copy()
    changed._corrections = dict(hashes)
    return changed


def _find_later_rewrite(log: Log, action: Action) -> Action | None:
    """Return the last action that has changed one of an action's new texts again, if there is one.

    Actions store whole texts, so the later text would still contain the change that is being undone.
    """
    for later in reversed(log.actions[log.actions.index(action) + 1 :]):
        shared = later.records.keys() & action.records.keys() if later.family == action.family else ()
        is_same = any(later.records[id_].texts.keys() & action.records[id_].texts.keys() for id_ in shared)
        if is_same and later.state != "undone":
            return later
    return None


def change_log(home: str, change: Callable[[Log], Log]) -> None:
    """Replace a home's corrections with the result of `change`, under the lock."""
    with _writing, in_turn(Path(prepare_dagster_home(home), "correcting")):
        log = change(read_corrections(home))
        storage.publish_bytes(storage.join(home, FILE), log.model_dump_json(indent=1).encode())
