"""Join plug-in scores and licences to the documents of token files, by the name of each document's record.

The scores are not stored in the token files, so that adding a score does not repeat the extraction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import Manifest, read_manifest, read_table
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN
from nextscale.jobs.curate.scores.licences import join_licences
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.curate.subject import JOINT
from nextscale.jobs.ingest.sources.places import PIECE, video_of
from nextscale.jobs.pack.portions import Mixture, _score_column


class StoredScores:
    """An index of the catalogues of finished plug-in scores, by drop and by family."""

    def __init__(self, folders: Sequence[str]) -> None:
        self._about = defaultdict[str, list[tuple[str, str]]](list)
        """The (column name, catalogue URI) pairs, keyed both by drop and by family."""
        for folder in folders:
            manifest = read_manifest(folder)
            for key in (str(manifest.partition), manifest.asset.partition("/")[0]):
                for column in (str(score_name(manifest.asset)), *manifest.metadata.get("labels", ())):
                    self._about[key].append((column, storage.join(folder, CATALOGUE)))

    def about(self, tokens: Manifest) -> tuple[tuple[str, str], ...]:
        """Return the (score name, catalogue URI) pairs that apply to a token output.

        These are the scores of the output's drop, or of all the family's drops if the output mixes them.
        """
        drop, has_drop, _ = (tokens.partition or "").partition("|")
        return tuple(self._about.get(drop if has_drop else tokens.asset.rpartition("/")[2], ()))


def with_scores(documents: pa.Table, mixture: Mixture, stored: Sequence[tuple[str, str]]) -> pa.Table:
    """Add a column to `documents` for each score, and for the licence, that any portion selects by.

    The value is null for a document without that score.
    """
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
    """Return the licence of each document's record. For a subject pair, join the licences of both images."""
    known = dict(zip(stored["source"].to_pylist(), stored[COLUMN].to_pylist(), strict=True))
    found = []
    taught = _records(documents, stored["source"]).to_pylist()
    for name, last in zip(documents["source"].to_pylist(), taught, strict=True):
        records = (last,) if video_of(name) == last else (last, name.removesuffix(f"{JOINT}{last}"))
        found.append(join_licences(known.get(one) or UNKNOWN for one in records) if last in known else None)
    return pa.array(found, pa.string())


def _records(documents: pa.Table, scored: pa.ChunkedArray) -> pa.ChunkedArray | pa.Array:
    """Return the name of each document's target record. For a subject pair, it is the second image."""
    if not any(SPECS[family].pair_stage for family in documents["family"].unique().to_pylist()):
        # A document that was cut from a record after it was scored has the whole record's scores.
        wholes = pc.replace_substring_regex(documents["source"], f"{PIECE}$", "")
        return pc.if_else(pc.is_in(wholes, scored), wholes, documents["source"])
    known, names = set(scored.to_pylist()), []
    for pair in documents["source"].to_pylist():
        parts = pair.split(JOINT)  # a file name may contain the separator too
        ends = (JOINT.join(parts[start:]) for start in range(1, len(parts)))
        names.append(next((end for end in ends if end in known), None))
    return pa.array(names, pa.string())
