"""The embedded world as a source: what it holds out is never shown."""

from __future__ import annotations

import io
import json

import pytest
from PIL import Image

from nextscale.jobs.ingest.sources import EditRecord, Record, VideoRecord
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import SceneEditsSource, ScenesSource, SceneVideosSource
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.source import list_shards
from nextscale.jobs.sample_data.scenes.videos import sample_video
from nextscale.jobs.sample_data.scenes.world import is_held_out

pytestmark = pytest.mark.integration

Source = type[ScenesSource] | type[SceneEditsSource] | type[SceneVideosSource]


@pytest.mark.parametrize(
    ("kind", "count"), [(ScenesSource, 60), (SceneEditsSource, 60), (SceneVideosSource, 20)]
)
def test_what_is_held_out_is_never_shown(kind: Source, count: int) -> None:
    size = 32 if kind is SceneVideosSource else 64  # only the truth of a video is read
    sources = (kind(count=count, size=size, hold_out=held_out) for held_out in (False, True))
    whole, part = map(_showing_held_out, sources)
    assert part == 0
    assert whole > count / 20


def test_edits_have_the_tasks_that_are_asked_for() -> None:
    source = SceneEditsSource(count=60, tasks={"move": 1, "add": 3}, hold_out=True)
    (shard,) = list_shards(source, [])
    tasks = [record.task for record in read_records(source, shard, 1 << 30)]
    assert set(tasks) == {"move", "add"}
    assert tasks.count("add") > 2 * tasks.count("move")
    assert _showing_held_out(source) == 0
    assert list_shards(SceneEditsSource(count=60, hold_out=True), []) != [shard]


def test_crowded_edits_mostly_have_different_shapes_to_choose_from() -> None:
    def with_a_choice(crowded: bool) -> float:
        source = SceneEditsSource(count=40, tasks={"remove": 1}, crowded=crowded)
        records = (
            record for shard in list_shards(source, []) for record in read_records(source, shard, 1 << 30)
        )
        found = (find_shapes(Image.open(io.BytesIO(record.inputs[0]))).regions for record in records)
        return sum(len({(one.kind, one.color) for one in regions}) > 1 for regions in found) / 40

    assert with_a_choice(True) > 0.65 > 0.55 > with_a_choice(False)
    assert list_shards(SceneEditsSource(count=1, crowded=True), []) != list_shards(
        SceneEditsSource(count=1), []
    )


def _showing_held_out(source: ScenesSource | SceneEditsSource | SceneVideosSource) -> int:
    """How many records show a combination that is held out."""
    records = (record for shard in list_shards(source, []) for record in read_records(source, shard, 1 << 30))
    return sum(any(is_held_out(*shape) for shape in _shapes(record)) for record in records)


def _shapes(record: object) -> list[tuple[str, str, float, float]]:
    """What a record shows: the first picture's pixels tell, or the truth about a video."""
    if isinstance(record, VideoRecord):
        truth = json.loads(str(record.truth))
        video = sample_video(truth["seed"], truth["index"])
        times = (number / 2 for number in range(int(2 * video.seconds)))
        return [(s.kind, s.color, s.x, s.y) for time in times for s in video.in_view(time)]
    assert isinstance(record, Record | EditRecord)
    picture = record.inputs[0] if isinstance(record, EditRecord) else record.image
    found = find_shapes(Image.open(io.BytesIO(picture or b"")))
    return [(region.kind, region.color, region.x, region.y) for region in found.regions if region.kind]
