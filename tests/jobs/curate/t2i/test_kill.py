"""A killed run and the same command again: the same files as a run that nobody killed."""

import shutil
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from common.vlm.server import Answer, Seen, VlmServer
from tests.forked_workers import kill_group, warm_python
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_process, wait_until

from nextscale.infra.files.storage import list_files
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.curate.pictures.settings import Captions, ScoreSettings
from nextscale.jobs.curate.t2i.settings import CaptionSettings, T2ICuration
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import ScenesSource
from nextscale.jobs.ingest.sources.shards import publish_shards

SCRIPT = """
import sys
from nextscale.infra.job import load_job, spec_type
from nextscale.infra.reporter import SilentReporter
job = load_job(sys.argv[1])
job(spec_type(job).model_validate_json(sys.argv[2]), SilentReporter())
"""

ReadAll = Callable[[str], dict[str, bytes]]


def start(job: str, spec: JobSpec[Any], output: Path) -> subprocess.Popen[bytes]:
    told = spec.model_copy(update={"output": str(output)}).model_dump_json()
    return subprocess.Popen([warm_python(), "-c", SCRIPT, job, told], start_new_session=True)


def finish(job: str, spec: JobSpec[Any], output: Path) -> None:
    assert wait_for_process(start(job, spec, output), job, seconds=JOB_DEADLINE_SECONDS) == 0


def count_units(output: Path) -> int:
    return len(list_files(str(output / "units")))


def kill_in_the_middle(job: str, spec: JobSpec[Any], output: Path, units: int) -> None:
    """Start a job, and kill all of it after its first units."""
    process = start(job, spec, output)
    wait_until(lambda: count_units(output) >= 3, "three finished units", process=process)
    kill_group(process)
    assert not (output / "manifest.parquet").exists()
    assert 3 <= count_units(output) < units


@pytest.mark.chaos
def test_a_killed_run_continues_to_the_same_bytes(tmp_path: Path, read_all: ReadAll) -> None:
    source, raw, job = (
        ScenesSource(count=1200, shard_records=50),
        str(tmp_path / "raw"),
        "nextscale.jobs.curate.t2i.score:run",
    )
    publish_shards(Output(raw), list_shards("t2i", source))
    spec = JobSpec[ScoreSettings](
        asset="t2i/scored",
        fingerprint="f",
        inputs={"raw/t2i": [raw]},
        output="",
        settings=ScoreSettings(source=source, max_bytes=100_000, max_pixels=100_000),
    )
    whole, killed = tmp_path / "whole", tmp_path / "killed"
    finish(job, spec, whole)
    kill_in_the_middle(job, spec, killed, units=24)
    finish(job, spec, killed)
    shutil.rmtree(killed / "attempts", ignore_errors=True)  # the log of retries, which is not published
    assert read_all(str(killed)) == read_all(str(whole))


@pytest.mark.chaos
def test_a_killed_run_that_asks_a_model_continues_to_the_same_bytes(
    curate: Callable[..., dict[str, str]], tmp_path: Path, read_all: ReadAll
) -> None:
    """Its figures too: what was answered before the kill is paid once, and told once."""
    source, curation = ScenesSource(count=240, shard_records=10), T2ICuration(captions=Captions(by="vlm"))
    before = curate(
        source,
        tmp_path / "before",
        curation,
        only=["scored", "filtered", "topics", "balanced", "deduplicated"],
    )
    was_killed = threading.Event()

    def answer(seen: Seen) -> Answer:
        if count_units(killed) >= 3:  # the first run must not finish before it is killed
            wait_until(was_killed.is_set, "the first run to be killed")
        return {"caption": "Some shapes of several colours."}

    whole, killed, job = tmp_path / "whole", tmp_path / "killed", "nextscale.jobs.curate.t2i.caption:run"
    with VlmServer(answer) as server:
        spec = JobSpec[CaptionSettings](
            asset="t2i/captioned",
            fingerprint="f",
            inputs={"t2i/deduplicated": [before["deduplicated"]]},
            output="",
            cache=str(tmp_path / "cache"),
            settings=CaptionSettings(
                source=source,
                captions=curation.captions,
                vlm=server.settings(concurrency=1, max_identical=None, input_price=0.5, output_price=2.0),
            ),
        )
        kill_in_the_middle(job, spec, killed, units=24)
        was_killed.set()
        finish(job, spec, killed)
        finish(job, spec.model_copy(update={"cache": None}), whole)
    shutil.rmtree(killed / "attempts", ignore_errors=True)  # the log of retries, which is not published
    assert read_all(str(killed)) == read_all(str(whole))
