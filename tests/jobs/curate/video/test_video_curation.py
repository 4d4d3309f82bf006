"""All stages over small videos, good and bad: what becomes of each, and what changes no byte."""

from __future__ import annotations

import io
import shutil
from pathlib import Path
from typing import Any

import pytest
from common.vlm.server import Seen, VlmServer
from curate.video.conftest import Curate, Stages, recipe_of
from made_videos import joined, make_video, moving
from PIL import Image
from support import iter_documents

from nextscale.assets.curate import video
from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import list_files
from nextscale.infra.outputs.document import ImageSegment, TextSegment
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.charts.style import MAX_BYTES
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.ingest.sources.settings import SceneVideosSource, VideoFolderSource
from nextscale.jobs.recipe import Recipe

FATES = {
    "cut off.mkv": None,
    "cut off.mkv damaged": "damaged",
    "empty.mp4": "empty_file",
    "joined.flv": None,
    "moving.mp4": None,
    "moving again.mp4": "near_duplicate",
    "one frame.mp4": "short",
    "sound.mp4": "no_video",
    "static.mp4": "static",
    "text.mp4": "not_a_video",
}
"""What becomes of the clips of each video."""


@pytest.fixture(scope="module")
def recipe(tmp_path_factory: pytest.TempPathFactory) -> Recipe:
    folder = tmp_path_factory.mktemp("videos")
    moves, other = make_video(moving(100)), make_video(moving(150, 128, 96)[::-1], format="matroska")
    files = {
        "cut off.mkv": other[: len(other) * 4 // 5],
        "empty.mp4": b"",
        "joined.flv": joined([picture[::-1] for picture in moving(125, 160, 120)]),
        "moving.mp4": moves,
        "moving.txt": b"A white square above a red line.",
        "moving again.mp4": moves,
        "one frame.mp4": make_video(moving(1)),
        "sound.mp4": make_video(sound=0.5),
        "static.mp4": make_video(moving(1, 80, 80) * 100),
        "text.mp4": b"hello",
    }
    for name, data in files.items():
        (folder / name).write_bytes(data)
    return recipe_of(VideoFolderSource(uri=str(folder), shard_records=3))


@pytest.fixture(scope="module")
def curated(curate: Curate, recipe: Recipe, tmp_path_factory: pytest.TempPathFactory) -> Stages:
    return curate(recipe, tmp_path_factory.mktemp("home"))


def contents(home: str) -> dict[str, bytes]:
    return {file.uri.removeprefix(home): Path(file.uri).read_bytes() for file in list_files(home)}


def test_every_clip_has_a_fate_and_a_reason(curated: Stages) -> None:
    rows = read_catalogue(curated["interleaved"].folder).to_pylist()
    assert {row["source"].partition("#t=")[0]: row["reason"] for row in rows} == FATES


def test_every_check_holds(recipe: Recipe, curated: Stages) -> None:
    for asset in video.assets(recipe):
        for check in asset.checks:
            verdict = check.run(curated[asset.key.partition("/")[2]])
            assert verdict.passed, f"{asset.key} {check.name}: {verdict.why}"


def test_without_a_model_the_caption_comes_first_and_then_the_frames(curated: Stages) -> None:
    documents = {
        d.metadata["source"].partition("#")[0]: (d, m)
        for d, m in iter_documents(curated["interleaved"].folder)
    }
    document, media = documents["moving.mp4"]
    text, *frames = document.segments
    assert text == TextSegment(text="A white square above a red line.")
    assert [frame.kind for frame in frames] == ["image"] * len(document.metadata["seconds"])
    original = Image.fromarray(moving(100)[0])
    shown = Image.open(io.BytesIO(media[f"{document.sample_id:016x}.0.jpg"]))
    assert shown.size == original.size
    uncaptioned, _ = documents["cut off.mkv"]
    assert [segment.loss for segment in uncaptioned.segments][:2] == [False, True]


def test_another_number_of_workers_changes_no_byte(
    curate: Curate, recipe: Recipe, curated: Stages, tmp_path: Path
) -> None:
    for name, stage in curate(recipe, tmp_path, workers=1).items():
        assert contents(stage.folder) == contents(curated[name].folder)


def test_a_killed_run_continues_to_the_same_bytes(
    curate: Curate, recipe: Recipe, curated: Stages, tmp_path: Path
) -> None:
    """Killed in each stage after its first unit: there is no manifest, and no receipt of the others."""
    for name in ("scored", "tracked", "interleaved"):
        home = tmp_path / name
        shutil.copytree(Path(curated[name].folder).parent, home)
        (home / name / "manifest.parquet").unlink()
        for receipt in sorted((home / name / "units").iterdir())[1:]:
            receipt.unlink()
        again = curate(recipe, home)
        assert contents(again[name].folder) == contents(curated[name].folder)


def test_pictures_to_look_at(curated: Stages) -> None:
    found = {name: {p.stem: p for p in Path(s.folder).glob("pictures/*")} for name, s in curated.items()}
    assert found["tracked"].keys() == {"flow"}
    assert found["selected"].keys() == {"kept", "rejected-static", "motion"}
    assert found["interleaved"].keys() == {"documents", "funnel"}
    assert all(path.stat().st_size <= MAX_BYTES for paths in found.values() for path in paths.values())


class Log(SilentReporter):
    """Keeps what is said."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def log(self, message: str) -> None:
        self.lines.append(message)


def test_a_run_that_keeps_nothing_says_so(curate: Curate, tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.mp4").write_bytes(b"")
    log = Log()
    stages = curate(recipe_of(VideoFolderSource(uri=str(tmp_path / "in"))), tmp_path / "home", report=log)
    assert [line for line in log.lines if line.startswith("none of 1 clips was kept")]
    assert stages["interleaved"].manifest.counts.total == 0


def test_a_run_says_how_many_frames_have_no_text(curate: Curate, tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a.mp4").write_bytes(make_video(moving(100)))
    (tmp_path / "in" / "a.txt").write_text("A white square above a red line.")
    log = Log()
    stages = curate(recipe_of(VideoFolderSource(uri=str(tmp_path / "in"))), tmp_path / "home", report=log)
    ((_, media),) = iter_documents(stages["interleaved"].folder)
    said = f"{len(media) - 1} of {len(media)} frames have no text"
    assert len([line for line in log.lines if line.startswith(said)]) == 1


def test_a_model_that_gets_no_clip_is_not_opened(curate: Curate, tmp_path: Path) -> None:
    """The model does not exist, so measuring or opening it would fail."""
    recipe = recipe_of(SceneVideosSource(count=4, seed=0)).model_dump()
    recipe["vlm"] = {"kind": "transformers", "model": str(tmp_path / "missing")}
    recipe["curation"]["video"]["max_asked"] = 0
    assert curate(Recipe.model_validate(recipe), tmp_path / "none")["interleaved"].manifest.counts.kept
    recipe["curation"]["video"]["max_asked"] = 1
    with pytest.raises(UserError, match="missing"):
        curate(Recipe.model_validate(recipe), tmp_path / "one")


def test_drawn_videos_say_truly_what_changes(curate: Curate, tmp_path: Path) -> None:
    log = Log()
    stages = curate(recipe_of(SceneVideosSource(count=4, seed=0)), tmp_path, report=log)
    assert not [line for line in log.lines if "no text" in line]
    ((document, _),) = iter_documents(stages["interleaved"].folder)
    texts = [segment.text for segment in document.segments if isinstance(segment, TextSegment)]
    frames = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    assert len(texts) == len(frames) >= 2
    assert texts[0] == "a story about a pink star on a black background"
    assert all(text.startswith("The pink star moves ") for text in texts[1:])


def asked(curate: Curate, recipe: Recipe, curated: Stages, home: Path, answer: Any) -> Stages:
    """The last stage again, with a model that gives these answers."""
    shutil.copytree(Path(curated["scored"].folder).parent, home)
    shutil.rmtree(home / "interleaved")
    with VlmServer(answer) as server:
        vlm = server.settings(attempts=1, max_identical=None, max_malformed=1)
        return curate(recipe.model_copy(update={"vlm": vlm}), home)


def test_a_model_is_asked_about_the_first_frame_and_each_change(
    curate: Curate, recipe: Recipe, curated: Stages, tmp_path: Path
) -> None:
    def answer(seen: Seen) -> dict[str, str]:
        if "one video" not in seen.text:
            return {"caption": f"{len(seen.pictures)} picture"}
        return {"text": f"{len(seen.pictures)} pictures, {' seconds after' in seen.text}"}

    stages = asked(curate, recipe, curated, tmp_path / "home", answer)
    for document, _ in iter_documents(stages["interleaved"].folder):
        texts = [segment.text for segment in document.segments if isinstance(segment, TextSegment)]
        assert texts[:2] == ["1 picture", "2 pictures, True"]
        assert len(document.segments) == 2 * len(texts)
    assert stages["interleaved"].manifest.metadata["vlm"]["answered"] > 0


def test_a_transition_text_that_says_nothing_is_left_out_and_counted(
    curate: Curate, recipe: Recipe, curated: Stages, tmp_path: Path
) -> None:
    def answer(seen: Seen) -> dict[str, str]:
        return {"text": "Cars."} if "one video" in seen.text else {"caption": "A street."}

    stage = asked(curate, recipe, curated, tmp_path / "home", answer)["interleaved"]
    documents = [document.segments for document, _ in iter_documents(stage.folder)]
    for segments in documents:
        assert [one.text for one in segments if isinstance(one, TextSegment)] == ["A street."]
    assert stage.manifest.metadata["useless_texts"] == sum(len(segments) - 2 for segments in documents) > 0


def test_a_clip_that_a_model_does_not_describe_is_rejected(
    curate: Curate, recipe: Recipe, curated: Stages, tmp_path: Path
) -> None:
    stages = asked(curate, recipe, curated, tmp_path / "home", lambda _: "...")
    counts = stages["interleaved"].manifest.counts
    assert counts.rejected == {"vlm_malformed": counts.total}
