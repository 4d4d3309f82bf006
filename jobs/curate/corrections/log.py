"""Define `corrections.json`, the list of the actions by which users have corrected a home's records.

Records are stored by their sample ids, and by content keys that survive an edit of their texts (see
`follow.py`). An action starts as `pending`, and affects the pipeline once it is `applied`. If an applied
action is undone, it stays in effect with the state `undone` until the corrections are applied again. A
pending action that is undone moves to `withdrawn`, from where it can be redone until then.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from operator import not_
from typing import Annotated, Literal

from pydantic import BaseModel, Field, NonNegativeInt, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, Family
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.curate.edit.settings import TargetTask

FILE = "corrections.json"

MAX_TEXT = 100_000
"""The maximum number of characters in a corrected text."""

EDITION = 2
"""The `edition` of new actions."""

_FORMAT = 4

_SampleId = Annotated[str, Field(pattern="^[0-9a-f]{16}$")]

Contents = dict[Annotated[str, Field(pattern="^[0-9a-f]{1,16}-")], tuple[_SampleId, ...]]
"""The sample ids of all records that had a content key when an action was added, by that key."""

Outline = tuple[Annotated[str, Field(pattern="^([0-9a-f]{12})?$")], ...]
"""A hash for each text of a document, and an empty string for each image; see `outlines.py`."""

Kind = Literal["reject", "keep", "text", "reset"]
"""What an action does to its records. `reset` removes all their earlier corrections."""

State = Literal["pending", "applied", "undone"]

_APPLIED: tuple[State, ...] = ("applied", "undone")
_WANTED: tuple[State, ...] = ("applied", "pending")


class Target(BaseModel, frozen=True, extra="forbid"):
    """A record that an action corrects."""

    name: str = ""
    """The name that the record had at the time. It only tells apart records with the same images."""
    texts: dict[NonNegativeInt, Annotated[str, Field(pattern=r"\S", max_length=MAX_TEXT)]] = Field(
        default={}, exclude_if=not_
    )
    """The new texts, by their position among the texts of the record's document."""
    outline: Outline = Field(default=(), exclude_if=not_)
    """The outline of the document at the time, if its family has several texts in a document."""
    task: TargetTask | None = Field(default=None, exclude_if=not_)
    """The new task of an edit."""


class Action(BaseModel, frozen=True, extra="forbid"):
    """One correction of one or many records of a family, which can be undone as a whole."""

    number: int
    state: State = "pending"
    family: Family
    kind: Kind
    records: dict[_SampleId, Target]
    contents: Contents = Field(default={}, exclude_if=not_)
    edition: int = 1
    """While all corrections of a family have edition 1, their texts are not cleaned and no topic is updated.

    Format 1 of the file has such actions. Changing their documents would train the home's models again.
    """

    @property
    def description(self) -> str:
        """A phrase such as `reject 3 t2i records`."""
        return f"{self._verb} {len(self.records):,} {self.family} record{'s' * (len(self.records) != 1)}"

    @property
    def record_name(self) -> str:
        """The name of the action's only record, or "" if it has several."""
        return next(iter(self.records.values())).name if len(self.records) == 1 else ""

    @property
    def title(self) -> str:
        """The `description`, but with the record's name if there is only one: `reject cats/01.jpg`."""
        return f"{self._verb} {self.record_name}" if self.record_name else self.description

    @property
    def _verb(self) -> str:
        if self.kind == "text" and not any(one.texts for one in self.records.values()):
            return "change the task of"
        return {"text": "change the text of", "reset": "remove the corrections of"}.get(self.kind, self.kind)


@dataclass(frozen=True)
class Correction:
    """The combined effect of all actions on one record."""

    decision: Literal["reject", "keep"] | None = None
    texts: Mapping[int, str] = field(default_factory=dict)
    task: str | None = None
    steps: tuple[Target, ...] = field(default=(), compare=False)
    """The entries that `texts` combines, in order. Their positions may refer to different outlines."""

    @property
    def effect(self) -> tuple[object, ...]:
        """The values that enter a fingerprint. A missing task is left out, so earlier hashes stay valid."""
        return self.decision, sorted(self.texts.items()), *([self.task] if self.task else [])


@dataclass(frozen=True)
class Identity:
    """The values by which a corrected record is recognised, from the latest action on that record."""

    name: str
    keys: tuple[str, ...]
    group: frozenset[int]
    """The sample ids of the records that had the same images, including this record."""
    edition: int


Corrections = dict[str, dict[int, Correction]]
"""The correction of each record, by family and then by sample id."""


class Log(BaseModel, frozen=True, extra="forbid"):
    """The content of `corrections.json`. A later action overrules an earlier one."""

    format: int = _FORMAT
    last_number: int = 0
    """The number of the latest action. Numbers are not reused, so an old page cannot undo a new action."""
    actions: tuple[Action, ...] = ()
    withdrawn: tuple[Action, ...] = Field(default=(), exclude_if=not_)
    """The pending actions that were undone, in the order of their undoing. They have no effect."""

    @cached_property
    def revision(self) -> str:
        """A hash that changes when an action is added, undone, redone or applied."""
        return digest([self.last_number, [(one.number, one.state) for one in self.actions]])[:16]

    @property
    def history(self) -> list[Action]:
        """All actions in the order of their numbers. A withdrawn action has the state `undone`."""
        withdrawn = (one.model_copy(update={"state": "undone"}) for one in self.withdrawn)
        return sorted((*self.actions, *withdrawn), key=lambda one: one.number)

    def require_revision(self, revision: str) -> None:
        """Raise a `UserError` if a page has shown another revision. An empty `revision` is not checked."""
        if revision and revision != self.revision:
            what = "Nothing was changed, because this page was out of date"
            raise UserError(what, fix="Look at the latest corrections, and try again")

    @cached_property
    def applied(self) -> Corrections:
        """The corrections that the pipeline uses."""
        return self._replay(_APPLIED)

    @cached_property
    def wanted(self) -> Corrections:
        """The corrections that the pipeline will use once the pending changes are applied."""
        return self._replay(_WANTED)

    @cached_property
    def hashes(self) -> dict[str, str]:
        """The hash of the applied corrections of each family that has any."""
        return {family: _hash(own, self.applied_identities[family]) for family, own in self.applied.items()}

    @cached_property
    def wanted_hashes(self) -> dict[str, str]:
        """The value of `hashes` once the pending changes are applied."""
        return {family: _hash(own, self.wanted_identities[family]) for family, own in self.wanted.items()}

    @cached_property
    def applied_identities(self) -> dict[str, dict[int, Identity]]:
        """The identity of each record in `applied`, in the order of their latest actions."""
        return self._identify(_APPLIED)

    @cached_property
    def wanted_identities(self) -> dict[str, dict[int, Identity]]:
        """The identity of each record in `wanted`, in the order of their latest actions."""
        return self._identify(_WANTED)

    @property
    def unapplied(self) -> list[Action]:
        """The pending actions, and the undone actions that are still in effect."""
        return [action for action in self.actions if action.state != "applied"]

    def _replay(self, states: Collection[State]) -> Corrections:
        found = defaultdict[str, dict[int, Correction]](dict)
        for action in (one for one in self.actions if one.state in states):
            own = found[action.family]
            for id_, target in action.records.items():
                before = own.pop(int(id_, 16), Correction())
                if action.kind != "reset":
                    decision = before.decision if action.kind == "text" else action.kind
                    texts, task = {**before.texts, **target.texts}, target.task or before.task
                    steps = (*before.steps, target) if target.texts else before.steps
                    own[int(id_, 16)] = Correction(decision, texts, task, steps)
        return {family: own for family, own in found.items() if own}

    def _identify(self, states: Collection[State]) -> dict[str, dict[int, Identity]]:
        found: dict[str, dict[int, Identity]] = {family: {} for family in FAMILIES}
        for action in (one for one in self.actions if one.state in states):
            for id_, identity in _list_identities(action):
                before = found[action.family].pop(id_, identity)
                if action.kind != "reset":
                    # An action has no keys if it was added while its records were waiting to be measured.
                    known = identity if identity.keys else before
                    found[action.family][id_] = Identity(
                        identity.name, known.keys, known.group, action.edition
                    )
        return found


def is_current_edition(corrections: str | None) -> bool:
    """Return whether a family's corrections, given by their hash, include one of the current `EDITION`."""
    return (corrections or "").startswith(f"{EDITION}-")


def _list_identities(action: Action) -> Iterator[tuple[int, Identity]]:
    keys, groups = defaultdict[str, tuple[str, ...]](tuple), dict[str, frozenset[int]]()
    for key, ids in action.contents.items():
        groups[key] = frozenset(int(id_, 16) for id_ in ids)
        for id_ in ids:
            keys[id_] += (key,)
    for id_, target in action.records.items():
        # Equal files have equal pixels, so the largest group contains the others.
        group = max((groups[key] for key in keys[id_]), key=len, default=frozenset[int]())
        yield int(id_, 16), Identity(target.name, keys[id_], group, action.edition)


def _hash(corrections: Mapping[int, Correction], identities: Mapping[int, Identity]) -> str:
    """Return a hash of a family's corrections, which does not depend on their order."""
    effects = sorted((id_, *one.effect) for id_, one in corrections.items())
    if not (new := {id_: one for id_, one in identities.items() if one.edition == EDITION}):
        return digest(effects)[:16]
    records = sorted((id_, one.keys, one.name * (len(one.group) > 1)) for id_, one in new.items())
    groups = sorted(map(sorted, {one.group for one in new.values()}))
    return f"{EDITION}-{digest([effects, records, groups])[:16]}"


def read_log(uri: str) -> Log:
    """Read a file of corrections. A missing file has none.

    Raises:
        UserError: the file is damaged. Treating it as empty would bring rejected records back.
    """
    data = storage.find_bytes(uri)
    return Log() if data is None else _parse_log(data, uri)


@lru_cache(maxsize=4)
def _parse_log(data: bytes, uri: str) -> Log:
    try:
        return Log.model_validate_json(require_json_format(data, _FORMAT, "the list of corrections", uri))
    except ValidationError as error:
        what = f"not a list of corrections ({error.errors()[0]['msg']})"
        raise UserError(
            what, uri, "Repair or restore the file, or remove it to drop all corrections"
        ) from error
