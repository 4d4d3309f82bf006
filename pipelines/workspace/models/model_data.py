"""Find the data that a model was trained on, whatever has happened to the sources and corrections since."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.history import removed_packs
from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import CATALOGUE, files, input_folders
from nextscale.assets.lineage.reads import Reading, find_reading
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.stored_model import StoredModel


@dataclass(frozen=True)
class PackedData:
    """A stage's packs, and the curated outputs that they were made from."""

    packs: Place
    documents: list[Place]
    """The outputs whose documents were tokenized."""
    curated: list[Place]
    """The stored outputs of all curation stages behind the packs, including `documents`."""
    reading: Reading | None = None
    """The order in which a model read the packs, if it is known."""

    def iter_catalogue(self, *columns: str) -> Iterator[pa.Table]:
        """Yield some columns of the packs' catalogue, file by file. Each tokenized document has a row."""
        uris = (storage.join(self.packs.folder, path) for path in files(self.packs, CATALOGUE))
        return (read_table(uri, list(columns)) for uri in uris)

    def count_reads(self, ids: Collection[int] | None = None) -> dict[int, int]:
        """Return how often the model read each document, or each of `ids`. Unread documents are left out.

        The result is empty if the order of reading is unknown.
        """
        if self.reading is None:
            return {}
        reads_of_packs, found = self.reading.count_reads(), dict[int, int]()
        for table in self.iter_catalogue("sample_id", "status", "packs"):
            if ids is not None:
                table = table.filter(pc.is_in(table["sample_id"], pa.array(ids, pa.uint64())))
            table = table.filter(pc.equal(table["status"], "kept"))
            packs = table["packs"].combine_chunks()
            weights = reads_of_packs[packs.flatten().to_numpy()]
            reads = np.bincount(pc.list_parent_indices(packs).to_numpy(), weights, len(table))
            for id_, count in zip(table["sample_id"].to_pylist(), reads, strict=True):
                if count:  # Each piece of a long text has a row.
                    found[id_] = found.get(id_, 0) + int(count)
        return found


def find_packed_data(workspace: Workspace, folder: str | None) -> PackedData | None:
    """Return the data behind a folder of packs, or None if the packs or their documents are not stored."""
    stored = workspace.stored(["curated", "tokens", "packs", removed_packs.AREA])
    places = {one.place.folder: one.place for one in stored if one.place.manifest}
    if (packs := places.get(folder or "")) is None:
        return None
    tokens = [one for key, some in packs.upstream.items() if key.startswith("tokens/") for one in some]
    inputs = (one for own in tokens if own in places for one in input_folders(places[own]))
    documents = list(dict.fromkeys(one for one in inputs if one.startswith(f"{workspace.home}/curated/")))
    if not documents or not places.keys() >= {*tokens, *documents}:
        return None
    behind = set(documents)
    for place in reversed(places.values()):
        behind.update(input_folders(place) if place.folder in behind else ())
    curated = [place for place in places.values() if place.folder in behind]
    return PackedData(packs, [places[one] for one in documents], curated)


def find_model_data(model: StoredModel) -> PackedData | None:
    """Return the data that a model or checkpoint read in its last phase, or None if it is not stored."""
    if (data := find_packed_data(model.workspace, model.packs)) is None:
        return None
    reading = find_reading(model.place, model.stored.recipe, data.packs)
    if reading and model.step:
        reading = replace(reading, steps=min(reading.steps, max(model.step)))
    return replace(data, reading=reading)
