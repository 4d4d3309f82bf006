"""Find the forgotten records that an outdated output has let back in after one of their files changed."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.forgotten_images import build_signatures
from nextscale.assets.home.locate import Place
from nextscale.infra.families import SOURCE_SPECS, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.forgotten import MATCHED_COLUMNS, ForgottenImages

_SHOWN = 20


def describe_returned_records(home: str, places: Iterable[Place]) -> list[str]:
    """Return a warning if an outdated output holds a record that should have stayed forgotten."""
    stages = {SOURCE_SPECS[one].measuring_stage for one in families_with_records("edit", "dialogue", "page")}
    outdated = [one for one in places if one.asset.key in stages and one.manifest and one.is_outdated]
    if not outdated or not (forgotten := read_forgotten(home)):
        return []
    matcher, returned = ForgottenImages(build_signatures(home)), dict[str, str]()
    for place in outdated:
        assert place.manifest is not None
        for path in place.manifest.paths(".scores.parquet"):
            for row in read_table(storage.join(place.folder, path), MATCHED_COLUMNS).to_pylist():
                if not row["reason"] and (id_ := format_id(row["sample_id"])) not in forgotten:
                    returned |= {id_: row["source"]} if matcher.has(row) else {}
    if not returned:
        return []
    what = f"records that should have stayed forgotten: {len(returned):,}, such as {min(returned.values())}"
    ids = " ".join(sorted(returned)[:_SHOWN])
    again = ", and then look again" * (len(returned) > _SHOWN)
    return [printable(f"{what}. Run: nextscale forget {ids} --home {shlex.quote(home)}{again}")]
