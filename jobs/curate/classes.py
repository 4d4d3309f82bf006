"""Find the classes of the photos that a curation stage has passed on; see `jobs.ingest.sources.classes`."""

from __future__ import annotations

import json

import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.jobs.curate.catalogue import CATALOGUE, EARLIER
from nextscale.jobs.ingest.sources.classes import CLASS_NAME, find_classes


def read_classes(folder: str) -> dict[str, str]:
    """Return the class of each record of a drop, by name, given the output folder of any curation stage.

    Rejected records are included, so that every stage finds the same classes.
    """
    paths = {CATALOGUE, EARLIER}.intersection(read_manifest(folder).paths(".parquet"))
    tables = [read_table(storage.join(folder, path), ["source", "metadata"]) for path in paths]
    classes = find_classes(name for table in tables for name in table["source"].to_pylist())
    for table in (one for one in tables if "metadata" in one.column_names):
        for row in table.filter(pc.match_substring(table["metadata"], f'"{CLASS_NAME}":"')).to_pylist():
            # A class from the folders stays, because other datasets have a column of this name too.
            named = str(json.loads(row["metadata"]).get(CLASS_NAME, "")).replace("/", " or ")
            classes[row["source"]] = classes[row["source"]] or named
    return classes
