"""Check that no record is lost between stages. Importing this module loads no third-party library."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place


def broken_links(places: Iterable[Place]) -> list[str]:
    """Return a message for each finished output whose record count differs from what its inputs kept.

    This checks the links between stages. Within a stage, `Counts` checks that in = kept + rejected + errored
    when a manifest is read.
    """
    from nextscale.infra.outputs.catalogue import RESTORED
    from nextscale.infra.outputs.manifest import read_manifest
    from nextscale.jobs.pack.settings import CUT_TEXTS, PIECES
    from nextscale.pipelines.api.console import title

    lines = []
    for place in places:
        manifest, sources = place.manifest, place.asset.records_from
        if manifest is None or not sources or not place.upstream.keys() >= set(sources):
            continue
        kept = sum(
            read_manifest(folder).counts.kept for source in sources for folder in place.upstream[source]
        )
        restored, pieces, cut = (manifest.metadata.get(name, 0) for name in (RESTORED, PIECES, CUT_TEXTS))
        if manifest.counts.total != kept + restored + pieces - cut:
            name, total = title(place.asset.key, place.partition), manifest.counts.total
            lines.append(f"{name}: {total} records went in, {' and '.join(sources)} kept {kept}")
    return lines
