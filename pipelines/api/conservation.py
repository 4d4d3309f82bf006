"""Check that no record is lost between stages. Importing this loads no library."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place


def broken_links(places: Iterable[Place]) -> list[str]:
    """One line for each finished output that did not receive every record its inputs kept.

    Within a stage, `Counts` checks in = kept + rejected + errored when a manifest is read.
    """
    from nextscale.infra.manifest import read_manifest
    from nextscale.pipelines.api.console import title

    lines = []
    for place in places:
        manifest, sources = place.manifest, place.asset.records_from
        if manifest is None or not sources or not place.upstream.keys() >= set(sources):
            continue
        kept = sum(
            read_manifest(folder).counts.kept for source in sources for folder in place.upstream[source]
        )
        if manifest.counts.total != kept:
            name, total = title(place.asset.key, place.partition), manifest.counts.total
            lines.append(f"{name}: {total} records went in, {' and '.join(sources)} kept {kept}")
    return lines
