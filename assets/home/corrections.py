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
from nextscale.jobs.curate.corrections.log import EDITION, FILE, Action, Contents, Kind, Log, Target, read_log
from nextscale.jobs.recipe import Recipe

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
        last_number = log.last_number + len(new)
        return Log(last_number=last_number, actions=(*log.actions, *new), withdrawn=log.withdrawn)

    change_log(home, add)


def undo_action(home: str, number: int | None, *, is_redo: bool = False, revision: str = "") -> Action:
    """Undo an action, or redo it with `is_redo`, and return it. The number None stands for the latest.

    Raises:
        UserError: there is no such action, a later action is in the way, the corrections no longer have the
            given `revision`, or the file is damaged.
    """

    def change(log: Log) -> Log:
        nonlocal number
        log.require_revision(revision)
        number = _find_latest(log, is_redo) if number is None else number
        known = (*log.actions, *log.withdrawn) if is_redo else log.actions
        if not (action := next((one for one in known if one.number == number), None)):
            raise UserError(f"there is no correction {number}", fix="It may have been undone already")
        return _redo(log, action) if is_redo else _undo(log, action)

    return next(one for one in change_log(home, change).history if one.number == number)


def find_obstacle(log: Log, action: Action, *, is_redo: bool) -> str | None:
    """Return the reason why `undo_action` would refuse to undo or redo an action, or None if it would not."""
    if is_redo:
        is_withdrawn = any(one.number == action.number for one in log.withdrawn)
        later = _find_later(log, action, _overrules) if is_withdrawn else None
        return f"correction {later.number} would overrule it" if later else None
    # Actions store whole texts, so a later text would still contain the change that is being undone.
    later = _find_later(log, action, _rewrites) if action.kind == "text" else None
    return f"correction {later.number} has changed the same text again" if later else None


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


def _find_latest(log: Log, is_redo: bool) -> int:
    """Return the number of the next action to undo or to redo, going backwards or forwards in time."""
    undone = [one for one in log.actions if one.state == "undone"]
    left = (
        [*log.withdrawn, *undone[::-1]] if is_redo else [one for one in log.actions if one.state != "undone"]
    )
    if not left:
        raise UserError(f"there is nothing to {'redo' if is_redo else 'undo'}")
    return left[-1].number


def _undo(log: Log, action: Action) -> Log:
    """Withdraw a pending action, or mark an applied action as undone."""
    if obstacle := find_obstacle(log, action, is_redo=False):
        raise UserError(obstacle, fix="Undo that first")
    if action.state != "pending":
        return _store(log, action.model_copy(update={"state": "undone"}))
    left = tuple(one for one in log.actions if one is not action)
    return Log(last_number=log.last_number, actions=left, withdrawn=(*log.withdrawn, action))


def _redo(log: Log, action: Action) -> Log:
    """Make a withdrawn action pending again, or an undone action applied."""
    if action.state != "pending":
        return _store(log, action.model_copy(update={"state": "applied"}))
    if obstacle := find_obstacle(log, action, is_redo=True):
        raise UserError(obstacle, fix="Undo that first")
    return _store(log, action)


def _store(log: Log, action: Action) -> Log:
    """Return a log with the action at the position of its number, in place of any earlier version."""
    actions = {one.number: one for one in (*log.actions, action)}
    return Log(
        last_number=log.last_number,
        actions=tuple(actions[number] for number in sorted(actions)),
        withdrawn=tuple(one for one in log.withdrawn if one.number != action.number),
    )


def _find_later(log: Log, action: Action, conflicts: Callable[[Action, Action], bool]) -> Action | None:
    """Return the last of the later actions that is not undone and `conflicts` with an action."""
    later = (one for one in reversed(log.actions) if one.number > action.number and one.state != "undone")
    return next((one for one in later if one.family == action.family and conflicts(one, action)), None)


def _rewrites(later: Action, action: Action) -> bool:
    shared = later.records.keys() & action.records.keys()
    return any(later.records[id_].texts.keys() & action.records[id_].texts.keys() for id_ in shared)


def _overrules(later: Action, action: Action) -> bool:
    if later.kind == "reset" or {later.kind, action.kind} == {"reject", "keep"}:
        return not later.records.keys().isdisjoint(action.records)
    return _rewrites(later, action)


def change_log(home: str, change: Callable[[Log], Log]) -> Log:
    """Replace a home's corrections with the result of `change`, under the lock, and return that result."""
    with _writing, in_turn(Path(prepare_dagster_home(home), "correcting")):
        log = change(read_corrections(home))
        storage.publish_bytes(storage.join(home, FILE), log.model_dump_json(indent=1).encode())
    return log
