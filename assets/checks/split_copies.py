"""Warn about training records that have a copy in their dataset's validation or test split."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.infra.outputs.splits import REASONS, SPLIT, TEST, VALIDATION
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.ingest.sources.shards import has_splits, read_shards


def _check_copies(output: Published) -> Verdict:
    is_split = SPLIT in output.table(CATALOGUE, ["source", SPLIT]).column_names
    if not (is_split or has_splits(read_shards(output.folder))):
        return Verdict(True, "the source has no validation or test split")
    folders = []
    for one in output.context.all_drops() if output.context else [output]:
        if one is None:
            return Verdict(True, "the splits are compared when the last drop is measured")
        folders.append(one.folder)
    if not (copies := find_copies(tuple(folders[::-1]))):
        return Verdict(True, "no training record has a copy in the validation or test split")
    examples = "; ".join(f"{own} and {other}" for own, other in list(copies.items())[:3])
    why = (
        f"training records with a copy in the validation or test split: {len(copies):,}, such as {examples}. "
        "Results on that split will look better than they are. Remove the copies, or `exclude` them"
    )
    return Verdict(False, printable(why), {"records": len(copies)})


@lru_cache(maxsize=4)
def find_copies(folders: Sequence[str]) -> dict[str, str]:
    """Return the name of each training record that has a copy in another split, with the name of that copy.

    Images are copies if curation would call them near duplicates. Other records are copies if they share a
    file or a text. Only the validation and test records are held in memory together.

    Args:
        folders: the outputs of a family's first stage, for all drops.
    """
    # This import loads OpenCV, which Dagster's definitions must not need.
    from nextscale.jobs.curate.pictures.split_copies import COLUMNS, match_copies

    def read(is_training: bool) -> Iterator[pa.Table]:
        for folder in folders:
            for path in read_manifest(folder).paths(".scores.parquet"):
                rows = read_table(storage.join(folder, path), [*COLUMNS, "reason", SPLIT])
                splits = rows[SPLIT] if SPLIT in rows.column_names else pa.nulls(len(rows), pa.string())
                is_measured = pc.is_in(rows["reason"], pa.array([None, REASONS[TEST]]))
                is_apart = pc.is_in(splits, pa.array([VALIDATION, TEST]))
                yield rows.filter(pc.and_(is_measured, pc.invert(is_apart) if is_training else is_apart))

    apart = pa.concat_tables(read(is_training=False), promote_options="default")
    return dict(match_copies(read(is_training=True), apart))


SPLITS_APART = Check(
    "splits_apart",
    "No training record has a copy in the validation or test split.",
    _check_copies,
    blocks=False,
)
