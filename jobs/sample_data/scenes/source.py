"""Provide the synthetic scenes as data sources of images, edits, albums, videos, texts and dialogues.

Record n of a given seed is always the same.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.ingest.sources import EditRecord, Record, TextRecord, VideoRecord, canonical
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.settings import (
    DrawnForTests,
    SceneAlbumsSource,
    SceneEditsSource,
    ScenesSource,
    SceneTextsSource,
    SceneVideosSource,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.sample_data.scenes.world import Scenes

WANTED = "scenes"

VERSION = "2"
"""The version of the current generator, which is recorded in each shard's listing.

Equal seeds must always give equal records, so a change to the records needs a new value of `generator`.
"""

CARELESS = "careless"
"""The name of the noisy edit subset, with a fifth of all edits and up to four fifths of the wrong ones.

The other edits form one subset per type of task: `clean-local`, `clean-global` and so on.
"""

_NEXT_SEED = 1_000_003
"""The step by which the seed is increased when a generated record shows something that is held out.

It is large so that the new seed is not the seed of another source.
"""

_CARELESS_SHARE = 0.2
_SHARE_OF_WRONG = 0.8

AnyScenes = ScenesSource | SceneEditsSource | SceneAlbumsSource | SceneVideosSource | SceneTextsSource


def list_shards(source: AnyScenes, _files: Sequence[FileInfo]) -> list[Shard]:
    """Split a synthetic source's records into shards of `shard_records`, without splitting any album.

    Video shards have a record count of 0, because their number of clips is unknown until they are read.
    """
    size = source.shard_records
    if isinstance(source, SceneAlbumsSource):
        size = max(1, size // source.album_pictures) * source.album_pictures
    world = FileInfo(_world(source), 0, "" if source.generator == 1 else VERSION)
    counted = not isinstance(source, SceneVideosSource)
    return [
        Shard(f"{number:06d}", (world,), min(size, source.count - start) if counted else 0, start)
        for number, start in enumerate(range(0, source.count, size))
    ]


def read_drafts(source: AnyScenes, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield a draft for each record of a shard. Finishing it generates the record."""
    records = shard.records or min(source.shard_records, source.count - shard.start)
    for index in range(shard.start, shard.start + records):
        place = f"{shard.files[0].uri}#{index:09d}"
        yield Draft(Record(place), finish=partial(_generate, place, index, source))


def _generate(place: str, index: int, source: AnyScenes) -> Draft:
    """Generate one record. The `group` of an album image is its album."""
    # These imports are deferred, because discovery lists records without rendering any.
    from nextscale.jobs.sample_data.scenes import first_generator
    from nextscale.jobs.sample_data.scenes.texts import write_text
    from nextscale.jobs.sample_data.scenes.world import sample_scene

    scenes = first_generator.sample_scene if source.generator == 1 else sample_scene
    if isinstance(source, SceneTextsSource):
        return Draft(TextRecord(place, write_text(source.seed, index, scenes).text))
    if isinstance(source, SceneEditsSource):
        return Draft(_draw_edit(place, index, source, scenes))
    if isinstance(source, SceneVideosSource):
        return Draft(_draw_video(place, index, source))
    if isinstance(source, SceneAlbumsSource):
        return Draft(_draw_album_image(place, index, source))
    return Draft(_draw_image(place, index, source))


def scenes(
    count: int, size: int = 64, seed: int = 0, shard: int = 0, shards: int = 1
) -> Iterator[dict[str, Any]]:
    """Yield the same records as `kind: scenes`, as an example of a source plug-in that generates its data."""
    source = ScenesSource(count=count, size=size, seed=seed, shard_records=-(-count // shards))
    for one in list_shards(source, ())[shard::shards]:
        for record in (draft.complete().record for draft in read_drafts(source, one, 0)):
            assert isinstance(record, Record)
            truth = json.loads(record.truth or "")
            yield {"name": record.source, "image": record.image, "caption": record.caption, "truth": truth}


def dialogues(
    count: int, size: int = 64, seed: int = 0, shard: int = 0, shards: int = 1, listing: bool = False
) -> Iterator[dict[str, Any]]:
    """Yield dialogues for `understanding`, as a source plug-in.

    A dialogue describes a scene, or asks about positions and edits. With `listing`, the only question is
    where each shape is.
    """
    from nextscale.jobs.sample_data.scenes.dialogues import dialogue

    return (dialogue(seed, index, size, listing) for index in range(shard, count, shards))


def wrong_shares(wrong: float) -> tuple[float, float]:
    """Return the rates of deliberately wrong edits in the noisy subset `careless` and in the other subsets.

    The two rates are chosen so that the fraction `wrong` of all edits is wrong.
    """
    careless = min(1.0, wrong * _SHARE_OF_WRONG / _CARELESS_SHARE)
    return careless, (wrong - _CARELESS_SHARE * careless) / (1 - _CARELESS_SHARE)


def _draw_image(place: str, index: int, source: ScenesSource) -> Record:
    from nextscale.jobs.sample_data.scenes import first_generator, one_shape
    from nextscale.jobs.sample_data.scenes.sample import make_sample

    if source.generator == 1:
        sample = first_generator.make_sample(source.seed, index, source.size)
    elif source.one_shape:
        sample = one_shape.make_sample(source.seed, index, source.size)
    else:
        sample = make_sample(_seed(source, index), index, source.size, source.groups or 0)
    return Record(place, sample.png, sample.caption, truth=sample.truth)


def _draw_album_image(place: str, index: int, source: SceneAlbumsSource) -> Record:
    from nextscale.jobs.sample_data.scenes import first_generator, one_shape
    from nextscale.jobs.sample_data.scenes.albums import make_album_sample, make_lone_sample

    album = source.seed, index, source.album_pictures, source.size
    if source.generator == 1:
        sample = make_album_sample(*album, first_generator.sample_scene, first_generator.caption)
    elif source.one_shape:
        sample = one_shape.make_album_sample(*album)
    else:
        sample = make_lone_sample(*album) if source.alone else make_album_sample(*album)
    group = f"{_world(source)}/{index // source.album_pictures:08d}"
    return Record(place, sample.png, sample.caption, truth=sample.truth, group=group)


def _draw_edit(place: str, index: int, source: SceneEditsSource, scenes: Scenes) -> EditRecord:
    from nextscale.jobs.curate.edit.settings import TASKS
    from nextscale.jobs.sample_data.scenes import first_generator, one_shape
    from nextscale.jobs.sample_data.scenes.edits import make_edit, sample_edit
    from nextscale.jobs.sample_data.scenes.world import random_for

    rng = random_for("careless", source.seed, index)
    careless = rng.random() < _CARELESS_SHARE
    wrong = rng.random() < wrong_shares(source.wrong)[0 if careless else 1]
    seed = _seed(source, index)
    if source.generator == 1:
        edit = first_generator.sample_edit(seed, index)
    elif source.one_shape:
        edit, scenes = one_shape.sample_edit(seed, index, source.tasks), one_shape.sample_numbered_scene
    else:
        edit = sample_edit(seed, index, source.tasks, source.crowded)
    sample = make_edit(edit, source.size, rng, wrong, scenes)
    return EditRecord(
        place,
        (sample.before,),
        sample.after,
        sample.instruction,
        CARELESS if careless else f"clean-{TASKS[sample.task]}",
        sample.task,
        sample.truth,
    )


def _draw_video(place: str, index: int, source: SceneVideosSource) -> VideoRecord:
    from nextscale.jobs.common.media.videos import encode
    from nextscale.jobs.sample_data.scenes import one_shape
    from nextscale.jobs.sample_data.scenes.videos import FPS, frames, sample_video

    seed = _seed(source, index)
    video = (
        one_shape.sample_video(seed, index) if source.one_shape else sample_video(seed, index, source.only)
    )
    video = replace(video, textured=video.textured and not source.only)
    truth = {"seed": seed, "index": index, "motion": video.motion, "keep": video.keep}
    truth |= {"one_shape": True} if source.one_shape else {}
    return VideoRecord(place, encode(frames(video, source.size), FPS), truth=canonical(truth))


def _seed(source: ScenesSource | SceneEditsSource | SceneVideosSource, index: int) -> int:
    """Return the seed with which to generate one record.

    This is the source's seed or, with `hold_out`, the first candidate seed that shows nothing held out.
    """
    from nextscale.jobs.sample_data.scenes.edits import sample_edit
    from nextscale.jobs.sample_data.scenes.videos import FPS, sample_video
    from nextscale.jobs.sample_data.scenes.world import Shape, is_held_out, sample_scene

    def shown(seed: int) -> Iterable[Iterable[Shape]]:
        if isinstance(source, ScenesSource):
            return [sample_scene(seed, index, source.groups or 0).shapes]
        if isinstance(source, SceneEditsSource):
            edit = sample_edit(seed, index, source.tasks, source.crowded)
            return [scene.shapes for scene in (edit.before, edit.after, *edit.mistakes.values())]
        video = sample_video(seed, index, source.only)
        return (video.in_view(number / FPS) for number in range(round(video.seconds * FPS)))

    def shows_nothing_held_out(seed: int) -> bool:
        return not any(is_held_out(s.kind, s.color, s.x, s.y) for shapes in shown(seed) for s in shapes)

    seeds = count(source.seed, _NEXT_SEED)
    return next(filter(shows_nothing_held_out, seeds)) if source.hold_out else source.seed


def _world(source: AnyScenes) -> str:
    """Return the prefix of a source's record names, which encodes the settings that determine its records."""
    if isinstance(source, SceneTextsSource):
        return f"{source.kind}:{source.seed}"
    album = f"/{source.album_pictures}" if isinstance(source, SceneAlbumsSource) else ""
    held_out = "/held-out" if isinstance(source, DrawnForTests) and source.hold_out else ""
    tasks = f"/{digest(source.tasks)[:8]}" if isinstance(source, SceneEditsSource) and source.tasks else ""
    options = source.model_dump(include={"alone", "crowded", "groups", "one_shape", "only"})
    more = "".join(f"/{name}-{value}" for name, value in options.items() if value)
    return f"{source.kind}:{source.seed}/{source.size}{album}{held_out}{tasks}{more}"
