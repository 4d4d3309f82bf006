"""Define `corrections.json`, the list of the actions by which users have corrected a home's records.

Records are identified by their sample ids, which are hashes of their content. An action starts as `pending`,
and affects the pipeline once it is `applied`. If an applied action is undone, it stays in effect with the
state `undone` until the corrections are applied again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from operator import not_
from typing import Annotated, Literal

from pydantic import BaseModel, Field, NonNegativeInt, ValidationError

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.families import Family
from nextscale.infra.formats import require_json_format
from nextscale.infra.manifest import digest

FILE = "corrections.json"

MAX_TEXT = 100_000
"""The maximum number of characters in a corrected text."""

_FORMAT = 1

Kind = Literal["reject", "keep", "text", "reset"]
"""What an action does to its records. `reset` removes all their earlier corrections."""

State = Literal["pending", "applied", "undone"]


class Target(BaseModel, frozen=True, extra="forbid"):
    """A record that an action corrects."""

    name: str = ""
    """The name that the record had at the time. It is only displayed, so renaming the file is safe."""
    texts: dict[NonNegativeInt, Annotated[str, Field(pattern=r"\S", max_length=MAX_TEXT)]] = Field(
        default={}, exclude_if=not_
    )
    """The new texts, by their position among the texts of the record's document."""


class Action(BaseModel, frozen=True, extra="forbid"):
    """One correction of one or many records of a family, which can be undone as a whole."""

    number: int
    state: State = "pending"
    family: Family
    kind: Kind
    records: dict[Annotated[str, Field(pattern="^[0-9a-f]{16}$")], Target]

    @property
    def description(self) -> str:
        """A phrase such as `reject 3 t2i records`."""
        verb = {"text": "change the text of", "reset": "remove the corrections of"}.get(self.kind, self.kind)
        return f"{verb} {len(self.records):,} {self.family} record{'s' * (len(self.records) != 1)}"


@dataclass(frozen=True)
class Correction:
    """The combined effect of all actions on one record."""

    decision: Literal["reject", "keep"] | None = None
    texts: Mapping[int, str] = field(default_factory=dict)


Corrections = dict[str, dict[int, Correction]]
"""The correction of each record, by family and then by sample id."""


class Log(BaseModel, frozen=True, extra="forbid"):
    """The content of `corrections.json`. A later action overrules an earlier one."""

    format: int = _FORMAT
    last_number: int = 0
    """The number of the latest action. Numbers are not reused, so an old page cannot undo a new action."""
    actions: tuple[Action, ...] = ()

    @cached_property
    def applied(self) -> Corrections:
        """The corrections that the pipeline uses."""
        return self._replay(("applied", "undone"))

    @cached_property
    def wanted(self) -> Corrections:
        """The corrections that the pipeline will use once the pending changes are applied."""
        return self._replay(("applied", "pending"))

    @cached_property
    def hashes(self) -> dict[str, str]:
        """The hash of the applied corrections of each family that has any."""
        return hash_corrections(self.applied)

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
                    own[int(id_, 16)] = Correction(decision, {**before.texts, **target.texts})
        return {family: own for family, own in found.items() if own}


def hash_corrections(corrections: Corrections) -> dict[str, str]:
    """Return a hash of each family's corrections, which depends on neither their order nor their names."""
    return {
        family: digest(sorted((id_, one.decision, sorted(one.texts.items())) for id_, one in own.items()))[
            :16
        ]
        for family, own in corrections.items()
    }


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
