"""Supply the code that shared stages and commands need for the family `web`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.behaviour import Behaviour, Documents, Row
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.common.runtime.units import Unit
    from nextscale.jobs.curate.corrections.wanted import WantedRecords
    from nextscale.jobs.curate.originals import ShardRows


class WebBehaviour(Behaviour):
    """The behaviour of interleaved web documents."""

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged piece or page."""
        from nextscale.jobs.curate.web.documents import build_documents

        return build_documents(batch, source)

    def read_contents(self, batch: ShardRows, source: Source) -> Iterator[tuple[Row, str, Sequence[bytes]]]:
        """Give scores each image once, the largest first, because a page's first image is often a logo."""
        for row, text, files in super().read_contents(batch, source):
            yield row, text, sorted(dict.fromkeys(files), key=len, reverse=True)

    def plan_restoring(self, wanted: WantedRecords) -> Sequence[Unit[Any]]:
        """Restore the wanted pieces and pages. A page gives its pieces with images, or else all of them."""
        from nextscale.jobs.curate.web.documents import list_piece_rows

        forgotten = set(map(format_id, wanted.forgotten))
        rows = [
            row
            for row in wanted.latest.values()
            if row["sample_id"] in wanted.ids and row.get("page") and forgotten.isdisjoint(row["parents"])
        ]
        for page in (row for row in wanted.take_rows() if row.get("pieces")):
            pieces = list_piece_rows(page)
            rows += [piece for piece in pieces if piece["pictures"]] or pieces
        return wanted.plan_units(rows)

    def count_images(self, curation: Mapping[str, Any], max_frames: int) -> int:
        """Return the largest number of images that both the level and the curation allow."""
        return min(max_frames, int(curation["web"].documents.max_images))


BEHAVIOUR = WebBehaviour()
