"""Draw the charts of edit curation: sheets of kept and rejected edits, bad subsets and task counts."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.infra.outputs.manifest import Output, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.previews import load_preview
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.curate.edit.quotas import Quota
from nextscale.jobs.curate.edit.score import THUMBNAILS
from nextscale.jobs.curate.edit.strips import EditStrip, edit_strips, task_bars
from nextscale.jobs.curate.show import Row, by_reason, show, show_stages, title_of
from nextscale.jobs.curate.stages import SUFFIX

SHEET_EDITS = 8
SHEET_TARS = 8
STAGES = ("scored", "size_matched", "judged", "audited")


def show_matched(output: Output, report: Reporter, catalogue: pa.Table, scored: str) -> None:
    """Publish before-and-after sheets of the kept edits, and of the rejected edits for each reason."""

    def change(row: Row) -> str:
        before, after = (f"{row['width'][n]}x{row['height'][n]}" for n in (row["compared"], -1))
        sizes = after if before == after else f"{before} → {after}"
        return f"{sizes}, {row['detail'] or format(row['changed'], '.0%') + ' of the pixels changed'}"

    _show_rows(output, report, catalogue, scored, change)


def show_audit(output: Output, report: Reporter, shares: Mapping[str, float], limit: float) -> None:
    """Publish a bar chart of the percentage of bad edits in each subset, with a mark at the limit."""
    if shares:
        percents = {name or "all": 100 * share for name, share in shares.items()}
        title = "Bad edits by subset (marker: threshold)"
        png = bar_chart(percents, title, "% of judged edits", dict.fromkeys(percents, 100 * limit))
        show(output, report, "subsets", png)


def show_audited(output: Output, report: Reporter, catalogue: pa.Table, own: pa.Table, scored: str) -> None:
    """Publish a funnel chart of all stages, and before-and-after sheets of kept and rejected edits."""
    show_stages(output, report, catalogue, STAGES, "Edits kept by each stage")

    def verdict(row: Row) -> str:
        return str(row["detail"] or f"{row['task']}, {row['score']} of 10: {row['verdict']}")

    _show_rows(output, report, own, scored, verdict)


def _show_rows(
    output: Output, report: Reporter, catalogue: pa.Table, scored: str, note: Callable[[Row], str]
) -> None:
    """Publish a sheet of kept edits and a sheet per rejection reason, from the stored thumbnails."""
    sheets = by_reason(catalogue, SHEET_EDITS)
    wanted = pa.array({row["source"] for rows in sheets.values() for row in rows}, pa.string())
    found: dict[str, list[Image.Image]] = {}
    for path in read_manifest(scored).paths(SUFFIX):
        table = read_table(storage.join(scored, path), ["source", *THUMBNAILS])
        for row in table.filter(pc.is_in(table["source"], wanted)).to_pylist():
            found[row["source"]] = [load_preview(row[name]) for name in THUMBNAILS]
    for name, rows in sheets.items():
        strips = []
        for row in rows:
            before, after = found[row["source"]]
            strips.append(EditStrip(before, row["instruction"] or "(no instruction)", after, note(row)))
        show(output, report, name, edit_strips(strips, title_of(name)))


def show_mixed(output: Output, report: Reporter, quotas: Mapping[str, Quota], tars: list[str]) -> None:
    """Publish a chart of each task's fraction before and after mixing, and sample edits of every task."""
    if not quotas:
        return
    before = {task: quota.available for task, quota in quotas.items()}
    after = {task: quota.kept for task, quota in quotas.items()}
    target = {task: quota.target for task, quota in quotas.items()}
    show(output, report, "tasks", task_bars(before, after, target, "Edits by task"))
    for task, strips in sorted(_strips_by_task(output.uri, tars, set(quotas)).items()):
        show(output, report, f"task-{task}", edit_strips(strips, f"{task}: {after[task]:,} edits"))


def _strips_by_task(folder: str, tars: list[str], tasks: set[str]) -> dict[str, list[EditStrip]]:
    """Collect the first edits of each task from the first few tars. Their order is unrelated to content."""
    found: dict[str, list[EditStrip]] = {}
    for tar in tars[:SHEET_TARS]:
        for document, media in CuratedTar(folder, tar):
            strips = found.setdefault(str(document.metadata["task"]), [])
            if len(strips) < SHEET_EDITS:
                strips.append(_document_strip(document, media))
        if tasks == found.keys() and all(len(strips) == SHEET_EDITS for strips in found.values()):
            break
    return found


def _document_strip(document: Document, media: Media) -> EditStrip:
    images = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    pictures = [load_preview(media[one.member]) for one in images]
    text = next(s.text for s in document.segments if isinstance(s, TextSegment))
    return EditStrip(pictures[0], text, pictures[-1], str(document.metadata.get("subset") or ""))
