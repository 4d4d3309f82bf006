"""Training: the metrics, and the fixed prompts, as the model drew them from checkpoint to checkpoint."""

from __future__ import annotations

from collections import defaultdict
from typing import Annotated, Any

from fastapi import APIRouter, Query, Response
from fastapi.responses import RedirectResponse

from nextscale.infra import storage
from nextscale.infra.manifest import Output, read_table
from nextscale.jobs.evaluate._report import tabulate
from nextscale.pipelines.pages.home import Snapshot
from nextscale.pipelines.pages.pictures import address
from nextscale.pipelines.pages.site import Here

PAGE = 24
"""Prompts on a page."""

routes = APIRouter()


@routes.get("/training")
def training(site: Here, page: Annotated[int, Query(ge=1)] = 1) -> Response:
    """A strip for each prompt: its first picture, always of the same seed, at each evaluated step."""
    home = site.home.look()
    names = home.project.recipe.trainings
    strips: dict[str, dict[tuple[str, int | None], Any]] = defaultdict(dict)
    steps: dict[tuple[str, int | None], None] = {}
    for name in names:
        if made := home.find(f"evaluation/{name}/fixed_prompts", None):
            columns = ["prompt", "step", "sample", "passed", "path"]
            for row in read_table(storage.join(made.folder, "data/scores.parquet"), columns).to_pylist():
                if row["sample"] == 0:
                    step = name, row.get("step")  # release 0.1.0 evaluated only the end
                    steps[step] = None
                    picture = address("file", made, path=row["path"])
                    strips[row["prompt"]].setdefault(step, (picture, row["passed"]))
    longest_first = sorted(strips.items(), key=lambda pair: -len(pair[1]))
    return site.page(
        "training",
        stages=[home.stages[f"training/{name}"] for name in names],
        metrics=_metrics(home),
        steps=list(steps),
        strips=longest_first[(page - 1) * PAGE :][:PAGE],
        page=page,
        pages=-(-len(strips) // PAGE),
    )


def _metrics(home: Snapshot) -> list[dict[str, Any]]:
    """The table and the sheets of each training that was measured."""
    recipe = home.project.recipe
    found = {name: home.find(f"evaluation/{name}/metrics", None) for name in recipe.trainings}
    return [
        {
            "stage": name,
            "stale": home.stages[made.asset.key].is_superseded,
            "table": tabulate(made.manifest.metadata),
            "sheets": {one: address("cover", made, name=one) for one in Output(made.folder).pictures()},
        }
        for name, made in found.items()
        if made and recipe.metrics
    ]


@routes.post("/curves")
def curves(site: Here) -> Response:
    """Go to TensorBoard."""
    return RedirectResponse(site.commands.tensorboard(), 303)
