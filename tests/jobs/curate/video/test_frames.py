"""Every frame of a document passes the image filters, and is seen by safety scores and takedowns."""

import io
import json

import cv2
import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.clean import texture
from curate.video.conftest import recipe_of
from made_videos import make_video
from PIL import Image
from support import iter_documents

from nextscale.assets.curate import video
from nextscale.assets.home.forgotten_images import SIGNATURES, update_signatures
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.manifest import Output, read_table, table_bytes
from nextscale.jobs.common.runtime.earlier import earlier_rows
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.forgotten import SCHEMA, ForgottenImages, read_signatures
from nextscale.jobs.curate.originals import plan_units
from nextscale.jobs.curate.pictures.measures import measure
from nextscale.jobs.curate.scores.blocked_hashes import BlockedHashes
from nextscale.jobs.curate.scores.inputs import read_items
from nextscale.jobs.curate.scores.run import Caller
from nextscale.jobs.curate.video.select import select
from nextscale.jobs.curate.video.settings import FrameFilters
from nextscale.jobs.curate.video.track import Tracker
from nextscale.jobs.ingest.sources.settings import VideoFolderSource
from nextscale.jobs.ingest.sources.shards import read_shards


def shot(seed, count=65):
    """Frames at ten a second, in which a patch crosses a still scene."""
    rng = np.random.default_rng(seed)
    scene, patch = (
        np.asarray(texture(rng, 128, 96)),
        rng.integers(0, 256, (4, 4, 3)).repeat(7, 0).repeat(7, 1),
    )
    frames = [scene.copy() for _ in range(count)]
    for number, frame in enumerate(frames):
        frame[30:58, 5 + number : 33 + number] = patch
    return frames


def defocused(frames, sigmas):
    return [
        cv2.GaussianBlur(one, (0, 0), sigma) if sigma > 0 else one
        for one, sigma in zip(frames, sigmas, strict=True)
    ]


@pytest.fixture(scope="module")
def curated(curate, tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    fading = [(one * min(1, n / 20, (79 - n) / 20)).astype(np.uint8) for n, one in enumerate(shot(1, 80))]
    videos = {
        "fade.mp4": fading,
        "focus.mp4": defocused(shot(2), 6 - np.arange(65) / 3),
        "sharp.mp4": shot(3),
    }
    for name, frames in videos.items():
        (folder / name).write_bytes(make_video(frames, fps=10))
    late = make_video(shot(4, 30), fps=10, format="matroska", times=[600 + n / 10 for n in range(30)])
    (folder / "late.mkv").write_bytes(late)
    ranks = "curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}"
    return curate(recipe_of(VideoFolderSource(uri=str(folder)), ranks), tmp_path_factory.mktemp("home"), 1)


def document_of(curated, name):
    found = iter_documents(curated["interleaved"].folder)
    ((document, media),) = (pair for pair in found if pair[0].metadata["source"].startswith(name))
    return document.metadata["seconds"], [Image.open(io.BytesIO(data)) for data in media.values()]


def clips_of(stage, name):
    rows = kept_rows(read_catalogue(stage.folder))
    return rows.filter([source.startswith(name) for source in rows["source"].to_pylist()])


def test_a_shot_that_fades_in_and_out_is_kept_without_dark_frames(curated):
    seconds, frames = document_of(curated, "fade")
    assert 1.9 <= seconds[0] < seconds[-1] <= 6.0
    assert min(np.mean(frame) for frame in frames) > 0.9 * np.mean(shot(1, 1)[0])


def test_a_video_that_starts_late_is_not_damaged(curated):
    rows = read_catalogue(curated["interleaved"].folder).to_pylist()
    late = [(row["source"], row["reason"]) for row in rows if row["source"].startswith("late")]
    assert late == [("late.mkv#t=0.000-3.000", None)]


def test_a_blurred_frame_is_left_out(curated):
    assert (document_of(curated, "sharp")[0][0], document_of(curated, "focus")[0][0]) == (0, 2)
    clips, settings = clips_of(curated["tracked"], "focus"), curated["selected"].settings
    lenient = settings.model_copy(
        update={"frame_filters": FrameFilters(min_sharpness=0, min_relative_sharpness=0)}
    )
    assert select(clips, lenient)["frames"][0][0].as_py() <= 0.5
    assert select(clips.drop_columns("frame_measures"), settings)["frames"][0][0].as_py() <= 0.5


@pytest.mark.parametrize(("limits", "reason"), [({"min_entropy": 8}, "solid"), ({"max_aspect": 1}, "aspect")])
def test_a_clip_without_two_fit_frames_is_rejected(curated, limits, reason):
    settings = curated["selected"].settings.model_copy(update={"frame_filters": FrameFilters(**limits)})
    (row,) = select(clips_of(curated["tracked"], "sharp"), settings).to_pylist()
    assert (row["status"], row["reason"], row["frames"]) == ("rejected", reason, None)
    assert row["detail"].endswith("at 0.0 seconds")


def unit_of(curated, name):
    (unit,) = plan_units(
        clips_of(curated["filtered"], name).to_pylist(), read_shards(curated["filtered"].folder)
    )
    return unit


def test_scores_and_block_lists_see_every_frame_of_the_document(curated, tmp_path):
    seconds, frames = document_of(curated, "sharp")
    items = [
        next(read_items("video", unit_of(curated, name).payload, curated["tracked"].settings, True))
        for name in ("sharp", "late")
    ]
    others = items[0].images["others"]()
    assert len(seconds) > 2
    assert all(
        min(np.abs(np.subtract(one, frame, dtype=int)).mean() for one in others) < 2 for frame in frames
    )
    (tmp_path / "list").write_text(f"phash:{measure(frames[0])['perceptual_hash']:016x}\n")
    listed, files = BlockedHashes(str(tmp_path / "list"), 2), [item.files() for item in items]
    assert listed(files, [item.images["extracts"]() for item in items]) == [True, False]


def test_a_score_is_not_reused_for_other_candidate_frames(curated, tmp_path):
    """A clip keeps its name and id when an upgrade moves its candidates."""
    _, frames = document_of(curated, "sharp")
    (tmp_path / "list").write_text(f"phash:{measure(frames[-1])['perceptual_hash']:016x}\n")
    blocked = f"{{target: 'builtin:hashes', options: {{path: {tmp_path / 'list'}}}}}"
    recipe = recipe_of(curated["scored"].settings.source, f"curation.video.scores.blocked={blocked}")
    (asset,) = (one for one in video.assets(recipe) if one.key == "video/score_blocked")
    settings, unit, found, earlier = asset.settings(recipe, None), unit_of(curated, "sharp"), [], None
    (clip,) = unit.payload.rows
    for number, times in enumerate(([0.0], clip["candidate_times"])):
        clip["candidate_times"], folder = times, str(tmp_path / str(number))
        spec = JobSpec[type(settings)](
            asset=asset.key, fingerprint="f", output=folder, settings=settings, cache=str(tmp_path / "cache")
        )
        receipt = Caller(spec, earlier)(unit)
        found += read_table(f"{folder}/{receipt.files[0].path}")["blocked"].to_pylist()
        commit(spec, receipt.files, receipt.counts, {})
        earlier = earlier_rows([folder], ".values.parquet")
    assert found == [0, 1]


def test_a_candidate_that_cannot_be_decoded_again_is_left_out(curated, tmp_path):
    unit = unit_of(curated, "sharp")
    (clip,) = unit.payload.rows
    clip["candidate_times"] = [0.0, 2.05, 4.0]
    receipt = Tracker(Output(str(tmp_path)), curated["tracked"].settings)(unit)
    (row,) = read_table(str(tmp_path / receipt.files[0].path)).to_pylist()
    assert (row["candidate_times"], len(row["thumbnails"])) == ([0, 4], 2)


def test_a_clip_that_shows_a_forgotten_image_stores_no_frame(curated, tmp_path):
    image = measure(Image.fromarray(shot(3)[0])) | {"sample_id": 1}
    forgotten = ForgottenImages(pa.Table.from_pylist([image], SCHEMA))
    for name, is_forgotten in (("sharp", True), ("late", False)):
        track = Tracker(Output(str(tmp_path / name)), curated["tracked"].settings, None, forgotten)
        receipt = track(unit_of(curated, name))
        (row,) = read_table(str(tmp_path / name / receipt.files[0].path)).to_pylist()
        assert ("forgotten" in receipt.metadata, row["thumbnails"] is None) == (is_forgotten, is_forgotten)


@pytest.mark.parametrize("checksum", ["abc", None])
def test_a_forgotten_clip_stays_forgotten_when_a_fade_is_trimmed(tmp_path, checksum):
    """The checksum is None after a purge. The home's signatures have no columns for clips yet."""
    (scored := tmp_path / "curated/video/scored/video-0000/f/data").mkdir(parents=True)
    clip = {"sample_id": 7, "source": "a.mp4#t=0.000-8.000", "sha256": checksum}
    columns = pa.schema([("sample_id", pa.uint64()), ("source", pa.string()), ("sha256", pa.string())])
    (scored / "0.scores.parquet").write_bytes(table_bytes(pa.Table.from_pylist([clip], columns)))
    entry = {"sample_id": f"{7:016x}", "family": "video", "records": [clip["source"]]}
    (tmp_path / "forgotten.json").write_text(json.dumps({"documents": [entry]}))
    old = pa.Table.from_pylist([{"sample_id": 7}], SCHEMA).drop_columns(["clip", "video_sha256"])
    (tmp_path / SIGNATURES).write_bytes(table_bytes(old))
    forgotten = ForgottenImages(read_signatures(update_signatures(str(tmp_path))))

    def has(source, sha256="abc"):
        return forgotten.has({"sample_id": 8, "source": source, "sha256": sha256, "end": 0})

    assert has("a.mp4#t=2.000-6.000")
    assert not has("a.mp4#t=8.000-12.000")
    assert not has("b.mp4#t=2.000-6.000", "other")
    assert has("renamed.mp4#t=2.000-6.000") == bool(checksum)
