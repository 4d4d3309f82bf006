"""Every blocking check of video curation holds for a right output and fails for a wrong one; fingerprints."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from curate.video.conftest import recipe_of

from nextscale.assets.checks import Check, Published
from nextscale.assets.curate import video
from nextscale.assets.curate.video import CLASS_SHARES, FRAMES, MANY, SOMETHING_KEPT, SOURCE_SCORES
from nextscale.assets.execution.pools import CORES, GPU, pool_of
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.tokenize.tokens import assets as tokens
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output
from nextscale.jobs.curate.video.settings import VideoCuration
from nextscale.jobs.ingest.sources.settings import SceneVideosSource

Row = dict[str, Any]
SOURCE = SceneVideosSource(count=10)


def publish(folder: Path, files: Callable[[Output], list[FileEntry]]) -> Published:
    output = Output(str(folder))
    manifest = Manifest(
        asset="video/x", partition=None, fingerprint="", files=tuple(files(output)), counts=Counts()
    )
    return Published(
        str(folder), output.commit(manifest), {}, VideoCuration(classes={"person": {"words": ["man"]}})
    )


def holds(check: Check, folder: Path, rows: list[Row]) -> bool:
    table = pa.Table.from_pylist(rows)
    found = check.run(publish(folder, lambda output: [output.publish_table("data/catalogue.parquet", table)]))
    assert found.why
    return found.passed


@pytest.mark.parametrize(
    ("scores", "right"),
    [
        (None, True),
        ({"videoID": "a"}, True),
        ({"aesthetic_score": 4.3, "clarity_score": 0.7}, True),
        ({"aesthetic_score": 4.2}, False),
        ({"motion_score": "n/a"}, False),
    ],
)
def test_source_scores(tmp_path: Path, scores: Row | None, right: bool) -> None:
    row = {"source": "a", "status": "kept", "metadata": scores and json.dumps(scores)}
    assert holds(SOURCE_SCORES, tmp_path, [row | {"metadata": "{}"}, row]) is right


@pytest.mark.parametrize(("kept", "right"), [(1, False), (2, True), (3, False)])
def test_class_shares(tmp_path: Path, kept: int, right: bool) -> None:
    rows = [
        {"class": "person", "status": "kept", "reason": None}
        if number < kept
        else {"class": "person", "status": "rejected", "reason": "over_quota"}
        for number in range(4)
    ]
    others = [{"class": "person", "status": "rejected", "reason": "short"}, {"class": "", "status": "kept"}]
    assert holds(CLASS_SHARES, tmp_path, [*rows, *others]) is right


@pytest.mark.parametrize(("clips", "kept", "right"), [(MANY, 0, False), (MANY, 1, True), (MANY - 1, 0, True)])
def test_something_is_kept(tmp_path: Path, clips: int, kept: int, right: bool) -> None:
    assert (
        holds(SOMETHING_KEPT, tmp_path, [{"reason": None if n < kept else "no_file"} for n in range(clips)])
        is right
    )


@pytest.mark.parametrize(
    ("kinds", "seconds", "right"),
    [
        ("text image text image", [0, 2], True),
        ("image image", [0, 2], True),
        ("text image", [0], False),
        ("image text text image", [0, 2], False),
        ("image image text", [0, 2], False),
        ("image image", [2, 0], False),
        ("image image", [0], False),
    ],
)
def test_frames_in_order(tmp_path: Path, kinds: str, seconds: list[float], right: bool) -> None:
    document = {"segments": [{"kind": kind} for kind in kinds.split()], "metadata": {"seconds": seconds}}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        data = json.dumps(document).encode()
        header = tarfile.TarInfo(f"{7:016x}.json")
        header.size = len(data)
        tar.addfile(header, io.BytesIO(data))
    output = publish(tmp_path, lambda output: [output.publish("data/0.tar", buffer.getvalue())])
    assert FRAMES.run(output).passed is right


def test_a_changed_threshold_measures_nothing_again() -> None:
    def names(*changes: str) -> dict[str, str]:
        recipe = recipe_of(SOURCE, *changes)
        curated = video.assets(recipe)
        return {
            asset.key: asset.fingerprint(recipe, f"video-0000|{level}" if level else None, {})
            for asset in (*curated, *tokens(recipe, curated))
            for level in (asset.levels or (None,))
        }

    before = names()
    for change, made in {
        "curation.video.source_scores.min_motion=1": {"video/scored"},
        "curation.video.filters.min_side=9": {"video/filtered"},
        "curation.video.classes={cats: {words: [cat]}}": {"video/filtered"},
        "curation.video.flow.kind=raft": {"video/tracked"},
        "curation.video.motion={mode: paper}": {"video/selected"},
        "curation.video.max_frames=3": {"video/selected"},
        "levels.demo.max_frames=4": {"tokens/video"},
    }.items():
        after = names(change)
        assert {key for key in before if before[key] != after[key]} == made, change


def test_only_what_runs_on_a_gpu_asks_for_one() -> None:
    """How many share it changes no output."""

    def tracked(flow: str, *more: str) -> tuple[JobAsset, str]:
        recipe = recipe_of(SOURCE, "device=cpu", f"curation.video.flow={flow}", *more)
        (asset,) = (asset for asset in video.assets(recipe) if asset.key == "video/tracked")
        return asset, asset.fingerprint(recipe, "video-0000", {})

    cpu, on_cpu = tracked("{kind: raft}")
    gpu, on_gpu = tracked("{kind: raft, device: cuda}")
    shared, on_shared = tracked("{kind: raft, device: cuda, gpus_per_worker: 0.2}")
    assert [asset.resources.gpus for asset in (cpu, gpu, shared)] == [0, 1, 0.2]
    assert [pool_of(asset) for asset in (cpu, gpu)] == [CORES, GPU]
    assert on_cpu != on_gpu == on_shared
    following = [("device=cuda",), ("device=auto",), ("device=cuda", "format=2")]
    assert [tracked("{kind: raft}", *more)[0].resources.gpus for more in following] == [1, None, 0]
