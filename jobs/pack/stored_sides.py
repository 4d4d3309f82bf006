"""Read which contents finished packs have trained on and held out.

Packs list both sides in `data/contents-*.parquet`. Older packs have only the sample ids in their catalogue.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import _read_manifests, read_manifest, read_table
from nextscale.jobs.curate.content_index import SCHEMA, tabulate_keys
from nextscale.jobs.pack.contents import Mask, draw_fractions
from nextscale.jobs.pack.records import Keys

TRAINED = "data/contents-trained-"
HELD_OUT_CONTENTS = "data/contents-held-out.parquet"

HELD_OUT_SCHEMA = pa.schema([*SCHEMA, ("lead", pa.uint64()), ("draw", pa.float64())])
"""The columns of the held-out targets. `draw` is the hash that has held out the target's group of copies."""

FURTHER, FROM_SPLIT = -1.0, -2.0
"""The values of `draw` for what `packing.min_held_out` holds out, and for a dataset's validation split."""

IS_SIGNED = "is_signed"
"""The key in the manifest of packs that says whether they know the images and texts of all their documents.
"""

_CATALOGUE = "data/catalogue"


def list_trained_files(packs: str) -> list[str]:
    """Return the URIs of the files from which `read_trained` reads the training side of some packs."""
    paths = read_manifest(packs).paths(".parquet")
    prefix = TRAINED if HELD_OUT_CONTENTS in paths else _CATALOGUE
    return [storage.join(packs, path) for path in paths if path.startswith(prefix)]


def read_trained(uri: str) -> pa.Table:
    """Read the contents on the training side from one file of `list_trained_files`."""
    if uri.rpartition("/")[2].startswith("contents-"):
        return read_table(uri)
    rows = read_table(uri, ["sample_id", "reason"])
    return tabulate_keys(rows["sample_id"].filter(pc.is_in(rows["reason"], pa.array([None, "over_mixture"]))))


def read_held_out(packs: str) -> pa.Table:
    """Read the targets that some packs hold out, in `HELD_OUT_SCHEMA`."""
    if HELD_OUT_CONTENTS in read_manifest(packs).paths(".parquet"):
        return read_table(storage.join(packs, HELD_OUT_CONTENTS))
    rows = pa.concat_tables(read_table(uri, ["sample_id", "reason"]) for uri in list_trained_files(packs))
    ids = rows["sample_id"].filter(pc.equal(rows["reason"], "held_out"))
    return pa.table([*tabulate_keys(ids).columns, ids, np.full(len(ids), FURTHER)], schema=HELD_OUT_SCHEMA)


class HeldOutKeys:
    """The sample ids and origins that a model has held out in all of its training."""

    def __init__(self, packs: Sequence[str], share: float, seed: int) -> None:
        """Read them from the packs behind a model, of which the newest come first.

        Older packs do not list them. They have held out the fraction `share` by a hash, and those in their
        manifests.
        """
        self._share, self._seed = share, seed
        if packs and HELD_OUT_CONTENTS in read_manifest(packs[0]).paths(".parquet"):
            self._share, self._keys = 0, read_held_out(packs[0])["key"].to_numpy()
        else:
            further = [set(one.metadata.get("held_out_origins", ())) for one in _read_manifests(packs)]
            common = set.intersection(*further) if further else ()
            self._keys = np.array([parse_id(one) for one in common], np.uint64)

    def contain(self, keys: Keys) -> Mask:
        """Return a mask of the sample ids or origins that are held out."""
        return np.isin(keys, self._keys) | (draw_fractions(keys, self._seed) < self._share)
