"""Define the values of `split`, which carry a dataset's own splits from its records to the packs.

The value is a field of records, a column of catalogues and token files, and a key in a document's metadata.
It is set only where it has an effect. A document without it is held out by a hash, or trained on.
"""

from __future__ import annotations

SPLIT = "split"

TRAIN = "train"
"""The value for training data of a source that has a validation split. `packing.held_out` ignores it."""
VALIDATION = "validation"
"""The value for data that is curated and held out."""
NEAR_VALIDATION = "near_validation"
"""The value for a derived document that shows validation data, but whose target is not validation data."""
TEST = "test"
"""The value for records that are rejected, but are measured so that their copies can be found."""
OTHER = "other"
"""The value for records of any other split that the source does not use."""

REASONS = {TEST: "test_split", OTHER: "other_split"}
"""The rejection reasons for the splits that are left out."""

TEST_COPY = "test_copy"
"""The rejection reason for training data that has a copy in a test split."""


def split_metadata(*splits: str | None) -> dict[str, str]:
    """Return the entry `split` for a document's metadata.

    The result is empty if the source has no validation split. A hash then decides what is held out.

    Args:
        splits: the splits of the records or documents that it is made from, with that of its target last.
    """
    if splits[-1] == VALIDATION:
        return {SPLIT: VALIDATION}
    if VALIDATION in splits or NEAR_VALIDATION in splits:
        return {SPLIT: NEAR_VALIDATION}
    return {SPLIT: TRAIN} if set(splits) == {TRAIN} else {}
