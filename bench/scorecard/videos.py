"""The scorecard's part for videos: shots, stills that pretend to move, frames and trimmed copies.

`DATA` is a folder with the videos that `videos.yaml` lists. All cases are made from the videos of one split:

- *Shots.* The single-shot videos and a close-up of each should not be cut. The edited videos have real cuts,
  and further transitions are planted between single shots. A transition is found if a detected transition
  comes within 0.25 seconds of it. Any other detection in these videos is a false positive.
- *Stills.* Frames of the videos get overlays, or become slideshows. None should give a document. The real
  videos are the negative cases, with and without a ticker, although a few of them hardly move.
- *Frames.* Jolts are planted at the times that a document would show. Two frames are nearly the same if their
  grey levels differ by less than 2 of 255 on average.
- *Copies.* A video's copy is trimmed, reduced and encoded again. The two halves of a video are not copies.
"""

from __future__ import annotations

import io
import json
import re
import shutil
import tarfile
from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations, pairwise
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import yaml
from PIL import Image

from bench.scorecard import planted_videos as plant
from bench.scorecard.planted_videos import FPS, Pixels
from bench.scorecard.scoring import Setup, count_decisions, measure_command, read_catalogue, run_curation
from nextscale.jobs.common.media.videos import Video

Span = tuple[float, float]
Entry = dict[str, Any]

_PEERS = {
    "adaptive": "PySceneDetect, adaptive",
    "content": "PySceneDetect, content",
    "transnet": "TransNetV2",
}
_PLANTED = {
    "cut": ("dissolve", (0,)),
    "short dissolve": ("dissolve", (0.4, 0.7, 1)),
    "long dissolve": ("dissolve", (1.5, 2, 3)),
    "fade through black": ("fade through black", (0.6, 1, 2)),
    "fade through white": ("fade through white", (0.6, 1, 2)),
    "wipe": ("wipe", (0.5, 1)),
}
"""The transitions that are planted between shots, each with its effect and its lengths in seconds."""
_EACH = 10
"""The number of planted cases of each kind."""
_TOLERANCE = 0.25


def score(setup: Setup) -> list[Entry]:
    """Plant the cases, curate them with each checkout, and count the decisions."""
    truth = plant_cases(setup)
    entries = []
    for method, checkout in setup.checkouts.items():

        def curate(folder: str, select: str, *settings: str, checkout: Path = checkout) -> tuple[Path, float]:
            home = setup.work / f"{method}-{folder}"  # noqa: B023
            source = f"sources.video={{uri: {setup.work / folder}, shard_records: 1000}}"
            photos = f"sources.t2i.uri={setup.work / 'photo'}"
            return home, run_curation(checkout, home, select, [source, photos, *settings])

        home, seconds = curate("shots", "video/scored")
        entries += count_shots(method, read_transitions(home, setup.work / "shots"), truth, seconds)
        # The stills and the jolts share footage, and must not be rejected as each other's duplicates.
        real, real_seconds = curate("real", "video/interleaved")
        planted, seconds = curate("planted", "video/interleaved", "curation.video.duplicates.max_distance=0")
        entries += count_documents(method, real, planted, real_seconds, seconds)
        entries += count_copies(method, *curate("copies", "video/filtered"))
    for tool, method in _PEERS.items() if setup.peers else ():
        result, record = setup.work / f"{tool}.json", setup.work / f"{tool}.seconds"
        if not record.exists():
            script = Path(__file__).parents[1] / "peers/shots.py"
            command = list(map(str, (setup.peers, script, tool, setup.work / "shots", result)))
            record.write_text(str(measure_command(command, result.with_suffix(".log"))))
        entries += count_shots(method, json.loads(result.read_bytes()), truth, float(record.read_text()))
    return entries


def plant_cases(setup: Setup) -> dict[str, list[Span]]:
    """Write the folders of cases, and return the true transitions of each video in the folder `shots`."""
    labels = yaml.safe_load(Path(__file__).with_name("videos.yaml").read_bytes())
    cuts = {name: label.get("cuts", []) for name, label in labels.items() if label["split"] == setup.split}
    truth: dict[str, list[Span]] = {}
    for folder in ("shots", "real", "photo"):
        (setup.work / folder).mkdir(exist_ok=True)
    for name, times in cuts.items():
        listed = f"{'real cut' if times else 'single shot'}--{name}"
        truth[listed] = [(time, time) for time in times]
        shutil.copyfile(setup.data / name, setup.work / "shots" / listed)
        shutil.copyfile(setup.data / name, setup.work / "real" / f"real--{name}")
    single = [setup.data / name for name in sorted(cuts) if not cuts[name]]
    shots = [plant.read_footage(path, 12) for path in single]
    Image.fromarray(shots[0][0]).save(setup.work / "photo/0.jpg")
    for number, path in enumerate(single):
        truth[name := f"close-up--{number}.mp4"] = []
        if not (setup.work / "shots" / name).exists():
            plant.write_video(setup.work / "shots" / name, plant.read_footage(path, 8, zoom=2.5))
    rng = np.random.default_rng(0)
    for kind, (effect, lengths) in _PLANTED.items():
        for number in range(_EACH):
            overlap, alone = round(lengths[number % len(lengths)] * FPS), round(1.5 * FPS)
            old, new = (plant.repeat_footage(shots[at], alone + overlap) for at in _draw_two(rng, len(shots)))
            truth[name := f"{kind}--{number}.mp4"] = [(alone / FPS, (alone + overlap) / FPS)]
            plant.write_video(setup.work / "shots" / name, plant.join_shots(old, new, effect, overlap))
    for name, frames in _make_stills_and_jolts(shots, rng):
        plant.write_video(setup.work / "planted" / f"{name}.mp4", frames)
    _plant_copies(setup.work / "copies", shots, rng)
    return truth


def _draw_two(rng: np.random.Generator, count: int) -> list[int]:
    return [int(one) for one in rng.choice(count, 2, replace=False)]


def _make_stills_and_jolts(
    shots: list[list[Pixels]], rng: np.random.Generator
) -> Iterator[tuple[str, list[Pixels]]]:
    """Yield the name and the frames of each video of the folder `planted`."""

    def hold(shot: int, seconds: float, zooms: bool) -> list[Pixels]:
        frame_HW3 = shots[shot][rng.integers(len(shots[shot]))][:, :: rng.choice([-1, 1])]
        zoom, count = rng.uniform(1, 1.3), round(seconds * FPS)
        if zooms:
            return [plant.crop_centre(frame_HW3, zoom + 0.002 * step) for step in range(count)]
        return [plant.crop_centre(frame_HW3, zoom)] * count

    for number in range(_EACH):
        zooms = number % 3 == 2
        for kind in plant.OVERLAYS:
            still = hold(int(rng.integers(len(shots))), 4.2, zooms)
            yield f"{kind}--{number}", plant.add_overlay(still, kind, number)
        for kind in ("dissolve", "wipe", "iris", "cover", "push"):
            seconds = (1, 2, 3, 1.5)[number % 4]
            old, new = (hold(shot, 2.5 + seconds, zooms) for shot in _draw_two(rng, len(shots)))
            yield f"slideshow with {kind}--{number}", plant.join_shots(old, new, kind, round(seconds * FPS))
    # Each jolt and each ticker has footage of its own, so that none is a copy of another.
    for number, shot in enumerate([shot[: round(6.5 * FPS)] for shot in shots if len(shot) > 4 * FPS]):
        length, degrees = (9, 15, 21)[number % 3], rng.uniform(0, 180)
        jolted = [
            plant.smear(frame_HW3, length, degrees) if _is_jolt(step / FPS) else frame_HW3
            for step, frame_HW3 in enumerate(shot)
        ]
        yield f"jolt--{number}", jolted
        mirrored = [frame_HW3[:, ::-1] for frame_HW3 in shot[::-1]]
        yield f"real with ticker--{number}", plant.add_overlay(mirrored, "ticker", number)


def _is_jolt(time: float) -> bool:
    """Return whether a time is within 0.15 seconds of a multiple of two seconds."""
    return (time + 0.15) % 2 < 0.3


def _plant_copies(folder: Path, shots: list[list[Pixels]], rng: np.random.Generator) -> None:
    """Write each long shot's first half with a trimmed copy, and its second half, which is no copy."""
    for number, shot in enumerate(one for one in shots if len(one) > 4 * FPS):
        half = len(shot) // 2 if len(shot) > 7 * FPS else len(shot)
        plant.write_video(folder / f"original--{number}.mp4", shot[:half])
        first, end = int(rng.integers(half // 5, half // 3)), half - int(rng.integers(0, 5))
        small = (cv2.resize(one, (288, 192), interpolation=cv2.INTER_AREA) for one in shot[first:end])
        plant.write_video(folder / f"copy--{number}.mp4", (np.asarray(one) for one in small), crf=30)
        if half < len(shot):
            plant.write_video(folder / f"sequel--{number}.mp4", shot[half:])


def _get_video(source: str) -> str:
    return re.sub(r"(#t=.*| damaged)$", "", source)


def _get_kind(source: str) -> str:
    return source.partition("--")[0]


def read_transitions(home: Path, folder: Path) -> dict[str, list[Span]]:
    """Return the transitions of each video: the times at which clips meet, and the gaps between clips."""
    clips = defaultdict(list)
    for row in read_catalogue(home, "video/scored"):
        if row["status"] == "kept":
            clips[_get_video(row["source"])].append((row["start"], row["end"]))
    found = {}
    for path in folder.iterdir():
        with Video(path.open("rb")) as video:
            end = max(frame.time for frame in video.frames(max(0, (video.seconds or 0) - 1), short_side=8))
        spans = sorted(clips[path.name]) or [(end, end)]
        found[path.name] = [
            (old[1], new[0])
            for old, new in pairwise(spans)
            # A shot of more than 20 seconds is split into equal clips, which is no cut.
            if not (old[1] == new[0] and old[1] - old[0] > 10 and abs(old[1] * 2 - old[0] - new[1]) < 0.01)
        ]
        found[path.name] += [(0, spans[0][0])] * (spans[0][0] > 0.2)
        found[path.name] += [(spans[-1][1], end)] * (end - spans[-1][1] > 0.2)
    return found


def count_shots(
    method: str, found: dict[str, list[Span]], truth: dict[str, list[Span]], seconds: float
) -> list[Entry]:
    """Count the single shots that stay whole, and the transitions that are found."""

    def touches(span: Span, others: list[Span]) -> bool:
        return any(span[0] - _TOLERANCE <= end and start <= span[1] + _TOLERANCE for start, end in others)

    outcomes = defaultdict(list)
    for name, spans in sorted(truth.items()):
        if not spans:
            outcomes[f"a shot stays whole: {_get_kind(name)}"].append((True, not found[name]))
            continue
        decided = [(True, touches(span, found[name])) for span in spans]
        decided += [(False, True) for span in found[name] if not touches(span, spans)]
        outcomes[f"a transition is found: {_get_kind(name)}"] += decided
        outcomes["a transition is found"] += decided
    return [
        count_decisions(name, method, some, None if ":" in name else seconds)
        for name, some in outcomes.items()
    ]


def read_documents(home: Path) -> Iterator[tuple[str, dict[float, Image.Image]]]:
    """Yield the video of each document in a home, and the document's frames by their times."""
    for path in sorted(home.glob("curated/video/interleaved/*/*/data/*.tar")):
        with tarfile.open(path) as tar:
            files = {member.name: file.read() for member in tar if (file := tar.extractfile(member))}
        for document in (json.loads(data) for name, data in files.items() if name.endswith(".json")):
            members = [segment["member"] for segment in document["segments"] if "member" in segment]
            frames = (Image.open(io.BytesIO(files[member])) for member in members)
            metadata = document["metadata"]
            yield _get_video(metadata["source"]), dict(zip(metadata["seconds"], frames, strict=True))


def count_documents(
    method: str, real: Path, planted: Path, real_seconds: float, seconds: float
) -> list[Entry]:
    """Count the stills that give no document, and the documents with sharp and with distinct frames."""
    documents = [*read_documents(real), *read_documents(planted)]
    kept = {video for video, _ in documents}
    rows = [row for home in (real, planted) for row in read_catalogue(home, "video/interleaved")]
    outcomes = defaultdict(list)
    for video in sorted({_get_video(row["source"]) for row in rows}):
        if (kind := _get_kind(video)) in ("real", "real with ticker", "jolt"):
            outcomes[f"footage gives a document: {kind}"].append((True, video in kept))
            outcomes["a still gives no document"].append((False, video not in kept))
        else:
            outcomes[f"a still gives no document: {kind}"].append((True, video not in kept))
            outcomes["a still gives no document"].append((True, video not in kept))
    for video, frames in documents:
        if _get_kind(video) == "jolt":
            outcomes["a document has no smeared frame"].append((True, not any(map(_is_jolt, frames))))
        elif _get_kind(video) == "real":
            greys = [np.asarray(frame.convert("L"), np.float32) for frame in frames.values()]
            differ = all(np.abs(one - other).mean() >= 2 for one, other in combinations(greys, 2))
            outcomes["a document's frames all differ"].append((True, differ))
    costs = {"a still gives no document": seconds, "a document's frames all differ": real_seconds}
    return [count_decisions(name, method, some, costs.get(name)) for name, some in outcomes.items()]


def count_copies(method: str, home: Path, seconds: float) -> list[Entry]:
    """Count the pairs of a video and its copy that lose a member, and the sequels that are rejected."""
    rows = read_catalogue(home, "video/filtered")
    lost = {_get_video(row["source"]) for row in rows if "duplicate" in (row["reason"] or "")}
    outcomes = []
    for path in sorted((home.parent / "copies").iterdir()):
        if _get_kind(path.name) == "copy":
            outcomes.append((True, bool({path.name, path.name.replace("copy", "original")} & lost)))
        elif _get_kind(path.name) == "sequel":
            pair = {path.name.replace("sequel", kind) for kind in ("copy", "original")}
            outcomes.append((False, path.name in lost or pair <= lost))
    return [count_decisions("a trimmed copy of a video is found", method, outcomes, seconds)]
