"""The stage web/filtered: drop images, reject pages and plan the cuts, from the stored measures alone.

Besides the catalogue of pages, the stage publishes `data/images.parquet`, with the outcome of every image.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import BASE_FIELDS
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import in_order, set_column
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.stages import SUFFIX, publish_decided, read_scores
from nextscale.jobs.curate.web.decisions import decide, describe_dropped
from nextscale.jobs.curate.web.documents import PIECE, plan_pieces
from nextscale.jobs.curate.web.images import list_kept
from nextscale.jobs.curate.web.score import DROPPED_MARKUP, FIGURES, HIDDEN, PICTURE, SCHEMA, Row
from nextscale.jobs.curate.web.settings import PageFilterSettings, PageLimits
from nextscale.jobs.curate.web.show import show_images

IMAGES = "data/images.parquet"
_IMAGES_SCHEMA = pa.schema([*BASE_FIELDS, ("shard", pa.string()), ("slot", pa.int32()), *PICTURE])
"""The schema of `IMAGES`. `sample_id` and `source` identify the image's page."""


def run(spec: JobSpec[PageFilterSettings], report: Reporter) -> Manifest:
    """Decide on the drop's pages and images, and publish sheets of the kept and the dropped images."""
    output, folder = Output(spec.output), only_input(spec, "web/scored")
    measures = read_scores(
        folder,
        SCHEMA,
        without=("thumbnail", "image_thumbnails", "embedded_images", "page_text", DROPPED_MARKUP, FIGURES),
    )
    pages, images = decide(with_scores(measures, spec), spec.settings)
    dropped = [[one["reason"] for one in own if one["reason"]] for own in images]
    pages = set_column(
        in_order(pages, (*HIDDEN, "lost_images")), "dropped_images", dropped, pa.list_(pa.string())
    )
    by_page = dict(zip(pages["source"].to_pylist(), images, strict=True))
    # Rejected pages are cut too, because a correction may keep them.
    pieces = dict(_plan_all_pieces(folder, by_page, spec.settings.documents))
    pages = set_column(pages, "pieces", [pieces[name] for name in by_page], pa.list_(PIECE))
    outcomes = pa.Table.from_pylist(list(_list_outcomes(pages, images)), _IMAGES_SCHEMA)
    show_images(output, report, outcomes, folder)
    if summary := describe_dropped([one for own in images for one in own]):
        report.log(f"the pages have {len(outcomes):,} images; {summary}")
    reasons = Counter(reason for own in dropped for reason in own)
    metrics = {"images": len(outcomes), "dropped_images": dict(sorted(reasons.items()))}
    return publish_decided(
        spec, report, pages, folder, metrics, "pages", (output.publish_table(IMAGES, outcomes),)
    )


def _plan_all_pieces(
    folder: str, images: dict[str, list[Row]], limits: PageLimits
) -> Iterator[tuple[str, list[Row]]]:
    """Yield each page's name and pieces, with the texts of only one shard in memory."""
    for path in read_manifest(folder).paths(SUFFIX):
        for row in read_table(storage.join(folder, path), ["source", "page_text", FIGURES]).to_pylist():
            if row["source"] in images:
                own = images[row["source"]]
                figures = row.get(FIGURES) or [None] * len(own)  # Stored measures may lack this column.
                own = [image | {"figure": figure} for image, figure in zip(own, figures, strict=True)]
                yield row["source"], list(plan_pieces(row["page_text"], list_kept(own), limits))


def _list_outcomes(pages: pa.Table, images: Sequence[Sequence[Row]]) -> Iterator[Row]:
    rows = pages.select(["sample_id", "source", "shard", "reason"]).to_pylist()
    for page, own in zip(rows, images, strict=True):
        for slot, image in enumerate(own):
            row = page | image | {"slot": slot}
            if page["reason"] and not image["reason"]:
                row |= {"reason": "page_rejected", "detail": page["reason"]}
            yield row | {"status": "rejected" if row["reason"] else "kept"}
