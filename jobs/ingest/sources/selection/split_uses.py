"""Decide which of a dataset's splits are trained on, held out and left out, and describe that in one line."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.splits import OTHER, TEST, TRAIN, VALIDATION
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword, is_simple_split
from nextscale.jobs.ingest.sources.settings import SplitNames, Splits, as_names
from nextscale.jobs.ingest.sources.tabular.columns import format_columns

NO_SPLIT = ""
"""The name under which the records outside all splits are counted."""

_OUTCOMES = {TRAIN: "trained on", VALIDATION: "held out", TEST: "left out", OTHER: "left out"}


@dataclass(frozen=True)
class SplitUses:
    """The use of each split of a dataset, by the split's name: `train`, `validation`, `test` or `other`."""

    uses: Mapping[str, str]

    def encode_use(self, name: str) -> str:
        """Return the value that a listing stores for the files of a split.

        It is empty for training data if no split is held out, so that `packing.held_out` applies.
        """
        use = self.uses.get(name, OTHER)
        return "" if use == TRAIN and VALIDATION not in self.uses.values() else use

    def describe(self, files: Mapping[str, int]) -> str:
        """Describe the use of each split, with its number of files if `files` has one."""

        def describe_split(name: str, use: str) -> str:
            count = f" ({files[name]:,} file{'s' * (files[name] != 1)})" if name in files else ""
            return f"{name or 'data outside the splits'}{count} is {_OUTCOMES[use]}"

        ordered = sorted(self.uses.items(), key=lambda pair: (list(_OUTCOMES).index(pair[1]), pair[0]))
        return ", ".join(describe_split(name, use) for name, use in ordered)


def choose_uses(sizes: Mapping[str, int], wanted: Splits, key: str) -> SplitUses:
    """Choose the use of each split.

    Without settings, the splits are used as their names say. If no name says `train`, the splits with other
    names are trained on, or else the validation split, or else the test split.

    Args:
        sizes: the number of files or rows by the name of the split, with `NO_SPLIT` for all others.
        key: the recipe's key of the source, for errors.

    Raises:
        UserError: the settings name a split that the dataset does not have, or give a split two uses.
    """
    kinds = {name: find_keyword(name) for name in sizes}
    held_out = (
        None if wanted.held_out is None else _find_named(wanted.held_out, sizes, f"{key}.splits.held_out")
    )
    if wanted.train is None:
        train = _choose_training_splits({n: k for n, k in kinds.items() if n not in (held_out or ())}, sizes)
    else:
        train = _find_named(wanted.train, sizes, f"{key}.splits.train")
    if held_out is None:
        held_out = {name for name, kind in kinds.items() if kind == VALIDATION} - train
    if both := train & held_out:
        raise UserError(f"the split {min(both)!r} is trained on and held out", f"{key}.splits", "Choose one")
    if not train:
        raise UserError("no split is left to train on", f"{key}.splits", "Name one in `train`")
    left_out = {name: TEST if kind in (TEST, VALIDATION) else OTHER for name, kind in kinds.items()}
    return SplitUses(left_out | dict.fromkeys(held_out, VALIDATION) | dict.fromkeys(train, TRAIN))


def _choose_training_splits(kinds: Mapping[str, str | None], sizes: Mapping[str, int]) -> set[str]:
    for wanted in (TRAIN, None, VALIDATION, TEST):
        if chosen := {name for name, kind in kinds.items() if kind == wanted}:
            # `datasets` drops what is in no split. That suits a few extra files beside `train` and `test`,
            # but not a collection of photos that happens to contain a folder with such a name.
            has_others = any(find_keyword(name) in (VALIDATION, TEST) for name in sizes)
            is_extra = has_others and 2 * sizes.get(NO_SPLIT, 0) < sum(sizes.values())
            return chosen if is_extra else chosen | (kinds.keys() & {NO_SPLIT})
    return set()


def _find_named(names: SplitNames, existing: Collection[str], key: str) -> set[str]:
    """Return the existing splits that a setting names. `val` also finds `validation` and `dev`."""
    found = set()
    for name in as_names(names):
        alike = {one for one in existing if is_simple_split(name) and find_keyword(one) == find_keyword(name)}
        if not (matching := {name} & set(existing) or alike):
            splits = format_columns(sorted(filter(None, existing)))
            raise UserError(f"the dataset has no split {name!r}", key, f"Correct it; splits found: {splits}")
        found |= matching
    return found
