"""Hash the corrections that can change one drop, so that other corrections leave its output fresh."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import pyarrow.compute as pc

from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import digest, read_table
from nextscale.jobs.curate.content_keys import is_among
from nextscale.jobs.curate.corrections.follow import follow_records, list_listings
from nextscale.jobs.curate.corrections.log import EDITION, Log


def hash_drop_corrections(log: Log, documents: str, inputs: Mapping[str, Sequence[str]]) -> str | None:
    """Return a hash of the applied corrections of a drop's records, or None if the drop has none.

    The corrections of a parent family are left out, because they arrive through an input.

    Args:
        documents: the key of the input whose documents are corrected.
        inputs: the input folders of the drop's correcting stage, by asset key.
    """
    family = documents.partition("/")[0]
    stored, identities = log.applied[family], log.applied_identities[family]
    measures = inputs.get(SOURCE_SPECS[family].measuring_stage, ()) if family in SOURCE_SPECS else ()
    ids = {id_ for folder in (*inputs[documents], *measures) for id_ in _find_listed(folder, stored)}
    # A correction of an earlier edition may still get content keys, which can lead to any drop.
    ids |= {id_ for id_, one in identities.items() if one.edition != EDITION}
    own = {id_: id_ for id_ in ids} | follow_records(list_listings(family, inputs), identities)
    if SPECS[family].piece_stage and any(stored[id_].decision == "keep" for id_ in own.values()):
        return log.hashes[family]  # No input lists the pieces of a restored record.
    effects = [(now, then, *stored[then].effect) for now, then in own.items()]
    return digest(sorted(effects))[:16] if effects else None


def _find_listed(folder: str, ids: Collection[int]) -> set[int]:
    """Return the ids that an output's catalogue lists, as records or as the parents of records."""
    rows = read_table(storage.join(folder, CATALOGUE), ["sample_id", "parents"])
    found = set(rows["sample_id"].filter(is_among(rows["sample_id"], list(ids))).to_pylist())
    if "parents" in rows.column_names:
        found |= {id_ for id_ in map(parse_id, pc.list_flatten(rows["parents"]).to_pylist()) if id_ in ids}
    return found
