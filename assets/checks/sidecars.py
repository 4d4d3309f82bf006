"""Warn about records whose `.json` sidecar cannot be read, and which may so have lost their caption."""

from __future__ import annotations

import json

import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.infra.outputs.catalogue import CATALOGUE, UNREADABLE_METADATA
from nextscale.infra.system.terminal_text import printable


def _check_sidecars(output: Published) -> Verdict:
    table = output.table(CATALOGUE, ["source", "metadata"])
    rows = []
    if "metadata" in table.column_names:
        rows = table.filter(pc.match_substring(table["metadata"], f'"{UNREADABLE_METADATA}"')).to_pylist()
    found = [
        (row["source"], why) for row in rows if (why := json.loads(row["metadata"]).get(UNREADABLE_METADATA))
    ]
    if not found:
        return Verdict(True, "every sidecar was read")
    why = (
        f"{len(found):,} of {len(table):,} records lack the caption and metadata of their sidecar, such as "
        f"{found[0][0]}: {found[0][1]}. Repair or remove these files"
    )
    return Verdict(False, printable(why), {"records": len(found)})


SIDECARS_READ = Check(
    "sidecars_read", "Every `.json` sidecar is a JSON object.", _check_sidecars, blocks=False
)
