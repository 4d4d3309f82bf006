"""Run the whole of video curation as the graph defines it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.checks import Published
from nextscale.assets.curate import video
from nextscale.infra.job import JobSpec, Resources, load_job
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import VideoSource
from nextscale.jobs.ingest.sources.shards import publish_shards
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.project import load_recipe

Stages = dict[str, Published]
Curate = Callable[..., Stages]


def recipe_of(source: VideoSource, *changes: str) -> Recipe:
    """The demo's recipe with another source of videos."""
    recipe = load_recipe(ALL_FAMILIES, list(changes))
    return recipe.model_copy(update={"sources": recipe.sources.model_copy(update={"video": source})})


@pytest.fixture(scope="session")
def curate(ray_session: None) -> Curate:
    """`curate(recipe, home)` runs all stages that are not finished, and returns each as its checks see it."""

    def run(recipe: Recipe, home: Path, workers: int = 2, report: Reporter | None = None) -> Stages:
        assert recipe.sources.video is not None
        folders = {"raw/video": str(home / "raw")}
        publish_shards(Output(folders["raw/video"]), list_shards("video", recipe.sources.video))
        stages: Stages = {}
        for asset in video.assets(recipe):
            name = asset.key.partition("/")[2]
            folders[asset.key] = str(home / name)
            settings: Any = asset.settings(recipe, None)
            spec = JobSpec[type(settings)](  # type: ignore[misc]
                asset=asset.key,
                partition="video-0000",
                fingerprint="f",
                inputs={key: [folders[key]] for key in asset.inputs},
                output=folders[asset.key],
                settings=settings,
                resources=Resources(workers=workers),
            )
            if not (home / name / "manifest.parquet").exists():
                load_job(asset.job)(spec, report or SilentReporter())
            inputs = {key: [folders[key]] for key in asset.records_from}
            manifest = read_manifest(folders[asset.key])
            stages[name] = Published(folders[asset.key], manifest, inputs, settings, asset.records_from)
        return stages

    return run
