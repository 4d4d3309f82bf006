"""The scores of plug-ins for the documents of token files, joined by the name of their record.

They are not in the token files, so that adding a score extracts nothing again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.manifest import Manifest, read_manifest, read_table
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN
from nextscale.jobs.curate.scores.licences import joined
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.curate.subject import JOINT
from nextscale.jobs.pack.portions import Mixture, _score_column


class StoredScores:
    """The catalogues of some finished scores."""

    def __init__(self, folders: Sequence[str]) -> None:
        self._about = defaultdict[str, list[tuple[str, str]]](list)
        """By drop, and by family."""
        for folder in folders:
            manifest = read_manifest(folder)
            for key in (str(manifest.partition), manifest.asset.partition("/")[0]):
                for column in (str(score_name(manifest.asset)), *manifest.metadata.get("labels", ())):
                    self._about[key].append((column, storage.join(folder, CATALOGUE)))

    def about(self, tokens: Manifest) -> tuple[tuple[str, str], ...]:
        """Name and catalogue of those of the tokens' drop; of all drops, if their family mixes these."""
        drop, has_drop, _ = (tokens.partition or "").partition("|")
        return tuple(self._about.get(drop if has_drop else tokens.asset.rpartition("/")[2], ()))


def with_scores(documents: pa.Table, mixture: Mixture, stored: Sequence[tuple[str, str]]) -> pa.Table:
    """Add a column for each score, and for the licence, that a portion selects by; null for none."""
    for name in sorted({name for portion in mixture.weights for name in mixture[portion].scores}):
        values = pa.nulls(len(documents), pa.float64())
        for uri in (uri for score, uri in stored if score == name):
            table = read_table(uri, ["source", name])
            rows = pc.index_in(_records(documents, table["source"]), table["source"])
            values = pc.coalesce(values, table[name].take(rows))
        documents = documents.append_column(_score_column(name), values)
    if any(mixture[portion].licences for portion in mixture.weights):
        licences = pa.nulls(len(documents), pa.string())
        for uri in (uri for column, uri in stored if column == COLUMN):
            licences = pc.coalesce(licences, _licences(documents, read_table(uri, ["source", COLUMN])))
        documents = documents.append_column(_score_column(COLUMN), licences)
    return documents


def _licences(documents: pa.Table, stored: pa.Table) -> pa.Array:
    """The licence of each document's record; of a subject pair, those of both images."""
    known = dict(zip(stored["source"].to_pylist(), stored[COLUMN].to_pylist(), strict=True))
    found = []
    taught = _records(documents, stored["source"]).to_pylist()
    for name, last in zip(documents["source"].to_pylist(), taught, strict=True):
        records = (last, name.removesuffix(f"{JOINT}{last}"))
        found.append(joined(known.get(one) or UNKNOWN for one in records) if last in known else None)
    return pa.array(found, pa.string())


def _records(documents: pa.Table, scored: pa.ChunkedArray) -> pa.ChunkedArray | pa.Array:
    """The record that each document teaches: of a subject pair, the second image."""
    if not pc.any(pc.equal(documents["family"], "subject")).as_py():
        return documents["source"]
    known, names = set(scored.to_pylist()), []
    for pair in documents["source"].to_pylist():
        parts = pair.split(JOINT)  # which a file's name may hold, too
        ends = (JOINT.join(parts[start:]) for start in range(1, len(parts)))
        names.append(next((end for end in ends if end in known), None))
    return pa.array(names, pa.string())
