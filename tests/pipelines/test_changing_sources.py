"""A run works on the listing that it started with, and the next run picks up what changed meanwhile."""

from __future__ import annotations

import json
import os
import random
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import dagster as dg
import numpy as np
import pytest
from made_videos import moving
from tests.pipelines.inbox import add_images, encode_image, read_captions, read_documents, start_project
from tests.waiting import wait_until

import nextscale
from nextscale.assets.execution.build import spec_of
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home import running_jobs
from nextscale.assets.home.locate import Locator, current_drops
from nextscale.assets.home.project import Project
from nextscale.assets.planner.backlog import find_backlog
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.infra.config.settings import prepare_dagster_home
from nextscale.infra.launching.launch import submission_id
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.infra.reporter import SilentReporter
from nextscale.infra.system.alive import show_life
from nextscale.jobs.common.media.videos import Frame, encode
from nextscale.pipelines.bring_up_to_date import run_config
from nextscale.pipelines.build_definitions import build_definitions

pytestmark = pytest.mark.usefixtures("ray_session")

CURATION = "+t2i/captioned"
SMALL_DROPS = ("sources.t2i.shard_records=3", "sources.t2i.drop_shards=1")


@pytest.fixture
def inbox(tmp_path: Path) -> Path:
    add_images(tmp_path / "inbox", *range(4))
    return tmp_path / "inbox"


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[dg.DagsterInstance]:
    with dg.DagsterInstance.from_config(prepare_dagster_home(str(tmp_path / "home"))) as instance:
        yield instance


def interfere(project: Project, actions: dict[str, Callable[[], object]]) -> Project:
    """Return the project with actions by asset key. Each is removed and called before the asset's job."""

    def watch(key: str, _partition: str | None) -> SilentReporter:
        actions.pop(key, lambda: None)()
        return SilentReporter()

    return replace(project, watch=watch)


def count_errored(results: list[StageResult]) -> dict[str, int]:
    return {result.asset: result.counts.errored for result in results if result.counts.errored}


def list_captions(inbox: Path) -> dict[str, str]:
    return {path.name: path.with_suffix(".txt").read_text() for path in inbox.glob("*.png")}


def remove_images(inbox: Path, *numbers: int) -> None:
    for path in [path for number in numbers for path in inbox.glob(f"{number:03d}.*")]:
        path.unlink()


def test_a_command_finishes_although_files_and_drops_arrive(inbox: Path, tmp_path: Path) -> None:
    """The plug-in plays the sensor: it adds images and lists the source while the run is going."""
    home = tmp_path / "home"
    (tmp_path / "arrive.py").write_text(
        "import shutil, nextscale\n"
        "from nextscale.jobs.discovery.discover import discover\n"
        "from nextscale.pipelines.workspace.home import resume\n"
        "def score(texts):\n"
        f"    shutil.copytree({str(tmp_path / 'more')!r}, {str(inbox)!r}, dirs_exist_ok=True)\n"
        f"    discover(resume({str(home)!r}).recipe, {str(home)!r})\n"
        "    return [1.0] * len(texts)\n"
    )
    add_images(tmp_path / "more", 4, 5, 6)
    before = list_captions(inbox)
    score = f"curation.t2i.scores.late={{target: '{tmp_path}/arrive.py:score', of: text, min: 0}}"
    start_project(home, inbox, *SMALL_DROPS, score)
    made = nextscale.Project(home=str(home)).build("t2i/captioned")
    assert len(list_captions(inbox)) == 7
    assert not made.broken
    assert sum(one.counts.kept for one in made.outputs if one.asset == "t2i/captioned") == len(before)


def test_a_run_finishes_although_a_drop_vanishes_and_its_partition_is_deleted(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    project = start_project(tmp_path / "home", inbox, *SMALL_DROPS)
    actions = {"t2i/filtered": lambda: (remove_images(inbox, 3), report_drops(project, instance))}
    results = list(materialize_stale(interfere(project, actions), instance, "+packs/*"))
    assert current_drops(instance)["t2i"] == ["t2i-0000"]
    assert count_errored(results) == {"t2i/scored": 1}
    assert not count_errored(list(materialize_stale(project, instance, "+packs/*")))
    assert read_captions(project) == list_captions(inbox)


@pytest.mark.parametrize("vanishes", [False, True])
def test_an_asset_job_keeps_its_listing_and_its_partition(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path, vanishes: bool
) -> None:
    project = start_project(tmp_path / "home", inbox, *SMALL_DROPS, "sources.t2i.shard_records=4")
    add_images(inbox, 4, 5)
    list(materialize_stale(project, instance, CURATION))
    add_images(inbox, 6)
    report_drops(project, instance)

    def relist() -> None:
        remove_images(inbox, 4, 5, 6) if vanishes else add_images(inbox, 7)
        report_drops(project, instance)

    actions: dict[str, Callable[[], object]] = {"t2i/filtered": relist}
    job = build_definitions(lambda: interfere(project, actions)).resolve_job_def("curate_t2i")
    result = job.execute_in_process(instance=instance, partition_key="t2i-0001")
    assert result.success
    assert not actions
    assert len(report_drops(project, instance)["t2i"]) == len(current_drops(instance)["t2i"]) == 2 - vanishes


def test_a_requested_run_includes_data_that_arrived_after_the_request(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    project = start_project(tmp_path / "home", inbox)
    list(materialize_stale(project, instance, CURATION))
    selection = ",".join(find_backlog(project, instance).ready)
    add_images(inbox, 4)
    job = build_definitions(lambda: project).resolve_job_def("bring_up_to_date")
    assert not job.execute_in_process(run_config(selection), instance=instance, raise_on_error=False).success
    assert job.execute_in_process(run_config(selection, refresh_selection=True), instance=instance).success
    assert not find_backlog(project, instance).words


def test_an_incomplete_output_is_not_reopened_while_another_process_holds_its_lock(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    add_images(inbox / "album", 4)
    project = start_project(tmp_path / "home", inbox)
    actions = {"t2i/captioned": lambda: (inbox / "album").rename(tmp_path / "away")}
    list(materialize_stale(interfere(project, actions), instance, CURATION))
    (tmp_path / "away").rename(inbox / "album")
    place = Locator(project, current_drops(instance)).place("t2i/captioned", "t2i-0000")
    lock = Path(instance.root_directory, running_jobs.FOLDER, submission_id(spec_of(place, project)))

    def is_waiting() -> bool:
        events = instance.all_logs(instance.get_runs(limit=1)[0].run_id)
        return any("waiting for it to finish" in event.user_message for event in events)

    def release_when_waited_for(held: ExitStack) -> bool:
        with held:
            wait_until(is_waiting, "the run waits for the lock")
            return Path(place.folder, MANIFEST).exists()

    with ExitStack() as held, ThreadPoolExecutor(1) as pool:
        held.enter_context(show_life(lock))
        was_whole = pool.submit(release_when_waited_for, held)
        assert not count_errored(list(materialize_stale(project, instance, CURATION)))
    assert was_whole.result()


def test_a_folder_that_comes_back_unchanged_is_read_again(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    """Renaming a folder changes nothing about its files, so the next run has the very same listing."""
    add_images(inbox / "album", 4)
    project = start_project(tmp_path / "home", inbox)
    actions = {"t2i/captioned": lambda: (inbox / "album").rename(tmp_path / "away")}
    results = list(materialize_stale(interfere(project, actions), instance, "+packs/*"))
    assert count_errored(results) == {"t2i/captioned": 1}
    (tmp_path / "away").rename(inbox / "album")
    assert find_backlog(project, instance).ready[:2] == ("t2i/captioned", "tokens/t2i")
    list(materialize_stale(project, instance, "+packs/*"))
    assert "album/004.png" in read_captions(project)
    assert not find_backlog(project, instance).words


def test_the_stages_after_a_repeated_one_are_built_in_the_same_run(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    add_images(inbox / "shoot #3", 4)
    project = start_project(tmp_path / "home", inbox)
    actions = {"t2i/scored": lambda: (inbox / "shoot #3").rename(tmp_path / "away")}
    results = list(materialize_stale(interfere(project, actions), instance, CURATION))
    assert count_errored(results) == {"t2i/scored": 1}
    (tmp_path / "away").rename(inbox / "shoot #3")

    # A later variant of the same command keeps what the first one got.
    settled = replace(project, settled={result.folder for result in results})
    assert all(result.reused for result in materialize_stale(settled, instance, CURATION))
    assert "shoot #3/004.png" not in read_captions(project)

    list(materialize_stale(project, instance, CURATION))
    assert "shoot #3/004.png" in read_captions(project)


def test_half_copied_and_swapped_files_are_noticed_but_a_copy_recomputes_nothing(
    inbox: Path, instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    def restore_times() -> None:
        for path in inbox.iterdir():
            if path.stat().st_mtime != 1.7e9:
                os.utime(path, (1.7e9, 1.7e9))

    whole = encode_image(3)
    (inbox / "003.png").write_bytes(whole[:50].ljust(len(whole), b"\0"))
    restore_times()
    project = start_project(tmp_path / "home", inbox)
    list(materialize_stale(project, instance, CURATION))
    assert "003.png" not in read_captions(project)
    (inbox / "003.png").write_bytes(whole)
    for old, new in (("000.txt", "spare"), ("001.txt", "000.txt"), ("spare", "001.txt")):
        (inbox / old).rename(inbox / new)
    restore_times()
    list(materialize_stale(project, instance, CURATION))
    assert read_captions(project) == list_captions(inbox)
    copy = start_project(tmp_path / "home", shutil.copytree(inbox, tmp_path / "copy"))
    assert all(result.reused for result in materialize_stale(copy, instance, CURATION))


def write_all_families(root: Path) -> list[str]:
    """Write a source for each family, with a file or more for each record; return the recipe's settings."""
    add_images(root / "t2i", *range(8))
    add_images(root / "subject/dogs", *range(10, 16))
    for folder in ("edit/control", "edit/target", "thinking", "understanding", "video", "text"):
        (root / folder).mkdir(parents=True)
    triplets, dialogues = [], []
    for number in range(5):
        name, rng = f"{number:03d}.png", random.Random(number)
        for offset, folder in enumerate(("edit/control", "edit/target", "thinking", "understanding"), 1):
            (root / folder / name).write_bytes(encode_image(100 * offset + number))
        triplets.append({"image": name, "instruction": f"pet {number}", "reasoning": "it barks, so a dog"})
        turns = [{"from": "human", "value": f"<image> what is {number}?"}, {"from": "gpt", "value": "A dog."}]
        dialogues.append({"id": name, "image": name, "conversations": turns})
        words = " ".join("".join(rng.choices("abcdefgh", k=5)) for _ in range(60))
        (root / f"text/{number:03d}.jsonl").write_text(json.dumps({"text": f"the and {words}"}))
        # Each clip has its own background, or the filter would reject it as a duplicate.
        tiles = np.random.default_rng(number).integers(128, size=(4, 6, 3), dtype=np.uint8)
        background = tiles.repeat(16, 0).repeat(16, 1)
        frames = [Frame(n / 10, one // 2 + background) for n, one in enumerate(moving(30))]
        (root / f"video/{number:03d}.mp4").write_bytes(encode(frames, 10))
        (root / f"video/{number:03d}.txt").write_text(f"a dog with number {number}")
    (root / "thinking/list.jsonl").write_text("\n".join(map(json.dumps, triplets)))
    (root / "understanding/list.json").write_text(json.dumps(dialogues))
    (root / "mine.py").write_text("def width(images):\n    return [one.width for one in images]\n")
    return [
        f"sources.subject={{kind: folder, uri: {root}/subject}}",
        f"sources.edit={{kind: pairs, uri: {root}/edit, instruction: Make it a pencil sketch.}}",
        f"sources.thinking={{kind: jsonl, uri: {root}/thinking}}",
        f"sources.understanding={{kind: llava_onevision, uri: {root}/understanding}}",
        f"sources.video={{kind: folder, uri: {root}/video}}",
        f"sources.text={{kind: jsonl, uri: {root}/text}}",
        f"curation.t2i.scores.side={{target: '{root}/mine.py:width', min: 1}}",
        "curation.t2i.embedding={}",
        "curation.t2i.selection={min_similarity: null}",
        "curation.subject={min_similarity: -1, max_similarity: 1, filters: {max_border: 1, max_frame: 1}}",
        "curation.edit={}",
        "curation.thinking={}",
        "curation.understanding={text_rich: null}",
        "curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}",
    ]


VICTIMS = {
    "t2i/scored": "t2i/000.txt",
    "t2i/score_side": "t2i/001.png",
    "t2i/embedded": "t2i/002.png",
    "t2i/captioned": "t2i/003.png",
    "subject/scored": "subject/dogs/010.png",
    "subject/embedded": "subject/dogs/011.png",
    "subject/confirmed": "subject/dogs/012.png",
    "edit/scored": "edit/control/000.png",
    "edit/audited": "edit/target/002.png",
    "thinking/triplets": "thinking/001.png",
    "understanding/checked": "understanding/000.png",
    "understanding/dialogues": "understanding/001.png",
    "video/scored": "video/000.mp4",
    "video/tracked": "video/001.mp4",
    "video/interleaved": "video/002.mp4",
    "text/scored": "text/000.jsonl",
    "text/mixed": "text/001.jsonl",
}
"""For every stage that reads the source: the file that is spoilt just before it starts.

Without a VLM, `edit/judged` uses only the stored measures.
"""


@pytest.mark.chaos
def test_every_stage_that_reads_the_source_survives_a_changed_file(
    instance: dg.DagsterInstance, tmp_path: Path
) -> None:
    root = tmp_path / "sources"
    settings = write_all_families(root)
    contents = {root / name: (root / name).read_bytes() for name in VICTIMS.values()}
    project, selection = (
        start_project(tmp_path / "home", root / "t2i", *settings),
        ",+".join(["", *VICTIMS])[1:],
    )
    for spoil in (Path.unlink, lambda path: path.write_bytes(contents[path][:9])):
        shutil.rmtree(tmp_path / "home/curated", ignore_errors=True)
        actions = {key: partial(spoil, root / name) for key, name in VICTIMS.items()}
        results = list(materialize_stale(interfere(project, actions), instance, selection))
        assert count_errored(results).keys() >= VICTIMS.keys()
        for path, content in contents.items():
            path.write_bytes(content)
    assert not count_errored(list(materialize_stale(project, instance, selection)))
    new = start_project(tmp_path / "new", root / "t2i", *settings)
    with dg.DagsterInstance.from_config(prepare_dagster_home(new.home)) as other:
        list(materialize_stale(new, other, selection))
    assert read_documents(project) == read_documents(new)
    assert len({key for key, _ in read_documents(new)}) == 6, "every family but edit, which is mixed later"
