"""Serve the Composition page: the distribution of topics, editing tasks and subjects over all drops.

It corresponds to Figures 14 and 15 of the paper. Only manifests are read, so the page costs no more for a
billion records than for a few. Only a corrected family is counted from its catalogues, once per output.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from fastapi import APIRouter, HTTPException, Response

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.pipelines.pages.common.chart_lock import CHART_LOCK
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.site import Here, link

routes = APIRouter()

_Counts = Iterable[tuple[str, str, int]]
"""Record counts as (category, subcategory, count) triples, such as a topic and one of its subtopics.

A category without subcategories has one triple, whose subcategory is "".
"""


@dataclass(frozen=True)
class _Part:
    title: str
    unit: str
    counts: Callable[[dict[str, Any]], _Counts]
    """The function that reads (category, subcategory, record count) triples from a manifest's metadata."""
    facets: tuple[str, str]
    """The catalogue columns of the chart's categories and subcategories, such as `topic` and `subtopic`.

    A name is "" if the Data page cannot filter by that column.
    """


def _topics(figures: dict[str, Any]) -> _Counts:
    groups = figures.get("subtopics") or {name: {"": one["kept"]} for name, one in figures["quotas"].items()}
    return ((name, member, count) for name, members in groups.items() for member, count in members.items())


def _tasks(figures: dict[str, Any]) -> _Counts:
    return ((TASKS.get(task, "other"), task, one["kept"]) for task, one in figures["tasks"].items())


def _subjects(figures: dict[str, Any]) -> _Counts:
    return ((kind, "", count) for kind, count in figures["types"].items())


_PARTS = {
    "t2i/balanced": _Part("Topics", "images", _topics, ("topic", "subtopic")),
    "edit/mixed": _Part("Editing tasks", "edits", _tasks, ("", "task")),
    "subject/confirmed": _Part("Subject types", "pairs", _subjects, ("", "")),
}


def _choose_stage(home: Snapshot, key: str) -> Stage:
    """Return the stage that a chart counts: the family's correcting stage if it is built, or else `key`."""
    opening = home.opening_stages.get(key.partition("/")[0])
    return opening if opening and opening.asset.corrects else home.stages[key]


@lru_cache(maxsize=4096)
def _count_corrected(made: Made, facets: tuple[str, str]) -> _Counts:
    """Count the documents of a correcting stage's output by category and subcategory."""
    columns = ["status", "topic", "subtopic", "task", "subject_type"]
    rows = kept_rows(read_table(storage.join(made.folder, CATALOGUE), columns))
    counts = rows.group_by(rows.column_names).aggregate([([], "count_all")]).to_pylist()
    if "task" in facets:
        return [(TASKS.get(row["task"], "other"), row["task"], row["count_all"]) for row in counts]
    name = facets[0] or "subject_type"
    return [(row[name] or "other", row.get("subtopic") or "", row["count_all"]) for row in counts]


def _groups(home: Snapshot, key: str) -> dict[str, Counter[str]]:
    """Sum a stage's record counts over all drops, by category (such as topic) and subcategory.

    The largest category comes first.
    """
    groups: dict[str, Counter[str]] = defaultdict(Counter)
    for made in _choose_stage(home, key).outputs.values() if key in home.stages else ():
        part = _PARTS[key]
        counts = (
            _count_corrected(made, part.facets)
            if made.asset.corrects
            else part.counts(made.manifest.metadata)
        )
        for group, member, count in counts:
            if count:
                groups[group][member] += count
    return dict(sorted(groups.items(), key=lambda item: (-item[1].total(), item[0])))


@routes.get("/composition")
def composition(site: Here) -> Response:
    """Render the Composition page, with a chart and a table each for topics, editing tasks and subjects."""
    home = site.home.look()
    sections = [
        {
            "part": part,
            "stage": _choose_stage(home, key),
            "groups": groups,
            "total": sum(members.total() for members in groups.values()),
            "chart": link(f"/composition/{key}", v=home.version),
        }
        for key, part in _PARTS.items()
        if (groups := _groups(home, key))
    ]
    return site.page("composition", sections=sections)


@routes.get("/composition/{key:path}")
def chart(site: Here, key: str) -> Response:
    """Render a stage's composition as an image: a ring chart for topics with subtopics, else a bar chart."""
    from nextscale.jobs.common.charts.fractions_chart import (
        grouped_bars,
        ring_chart,
    )  # matplotlib is slow to import

    if key not in _PARTS or not (groups := _groups(site.home.last_look(), key)):
        raise HTTPException(404, f"There is no chart for {key}.")
    draw = ring_chart if key == "t2i/balanced" and any(map(any, groups.values())) else grouped_bars
    with CHART_LOCK:
        data = draw(groups, _PARTS[key].title, _PARTS[key].unit)
    return Response(data, media_type="image/png" if data.startswith(b"\x89PNG") else "image/webp")
