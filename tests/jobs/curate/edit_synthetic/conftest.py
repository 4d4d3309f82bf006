"""Run edit/synthetic with one call."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.edit import synthetic
from nextscale.jobs.curate.edit.settings import SyntheticSettings

Make = Callable[..., tuple[str, Manifest]]


@pytest.fixture(scope="session")
def make(ray_session: None) -> Make:
    """Run edit/synthetic over a captioned folder; return its output folder and manifest."""

    def run(captioned: str, folder: Path, told: SyntheticSettings, workers: int = 2) -> tuple[str, Manifest]:
        spec = JobSpec[SyntheticSettings](
            asset="edit/synthetic",
            partition="t2i-0000",
            fingerprint="f",
            seed=7,
            inputs={"t2i/captioned": [captioned]},
            output=str(folder),
            settings=told,
            resources=Resources(workers=workers),
        )
        return str(folder), synthetic.run(spec, SilentReporter())

    return run
