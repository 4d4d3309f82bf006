"""Serve the Benchmarks page: each stage's scores next to the paper's, and the lowest-scoring images."""

from __future__ import annotations

from fastapi import APIRouter, Response

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.pipelines.pages.data.pictures import address
from nextscale.pipelines.pages.site import Here

routes = APIRouter()


@routes.get("/benchmarks")
def benchmarks(site: Here, name: str = "", stage: str = "") -> Response:
    """Render a benchmark's scores for the training stages up to `stage`, with its worst images.

    By default, show the recipe's first benchmark and all stages.
    """
    # This import loads matplotlib, which would slow down the server's start.
    from nextscale.jobs.benchmarks.summary import SCORES, WORST, read_summary, tabulate, worst

    home = site.home.look()
    recipe = home.project.recipe
    name = name if name in recipe.benchmarks else next(iter(recipe.benchmarks), "")
    scored = {one: made for one in recipe.trainings if (made := home.find(f"evaluation/{one}/{name}", None))}
    about = {"names": list(recipe.benchmarks), "name": name, "has_samples": f"samples/{name}" in home.stages}
    if not scored:
        return site.page("benchmarks", 200, **about, stages=[])
    stages = list(scored)
    stage = stage if stage in scored else stages[-1]
    made = scored[stage]
    # The images of a superseded evaluation may have been generated again since, so they are not shown.
    stale = home.stages[made.asset.key].is_superseded
    drawn = None if stale else home.find(f"pictures/{stage}/{name}", None)
    rows = read_table(storage.join(made.folder, SCORES)).to_pylist() if drawn else []
    shown = {
        "Lowest-scoring images": worst(rows),
        "Images without a score": [row for row in rows if row["reason"]][:WORST],
    }
    return site.page(
        "benchmarks",
        200,
        **about,
        stages=stages,
        stage=stage,
        stale=stale,
        table=tabulate([read_summary(scored[one].folder) for one in stages[: stages.index(stage) + 1]]),
        curves=[address("cover", made, name=one) for one in Output(made.folder).pictures() if "curve" in one],
        walls={
            title: [(address("file", drawn, path=row["path"]), row) for row in some]
            for title, some in shown.items()
            if drawn and some
        },
    )
