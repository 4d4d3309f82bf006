"""A count of 0 is compared like any other; a listing without counts is compared shard by shard."""

import pytest
from stage_outputs import folder_recipe, output_of, verdict_of
from tests.jobs.ingest.sources.split_layouts import tar

from nextscale.jobs.discovery.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.read import read_pictures, read_texts, read_videos
from nextscale.jobs.ingest.sources.shards import read_shards


def first_stage(tmp_path, family, source, files, read, lose=lambda name: False):
    """A first stage whose catalogue has every record that the reader gives, but for those that it loses."""
    for name, data in files.items():
        (tmp_path / "data" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "data" / name).write_bytes(data)
    recipe = folder_recipe(f"sources.{family}={source.replace('URI', str(tmp_path / 'data'))}")
    discover(recipe, home := str(tmp_path / "home"), [family])
    (listing,) = raw_outputs(recipe, home, family).values()
    suffix = "#t=0.000-2.000" if family == "video" else ""
    rows = [
        {"source": record.source + suffix, "shard": shard.name, "reason": record.reason}
        for shard in read_shards(listing)
        for record in read(recipe.sources.given()[family], shard, 1000)
        if not lose(record.source)
    ]
    return output_of(tmp_path / "out", recipe, f"{family}/scored", rows, inputs={f"raw/{family}": [listing]})


LINE = b'{"text": "a", "image": "a.png", "caption": "a"}\n'
TEXTS = (
    "text",
    "{kind: jsonl, uri: URI}",
    {"a.jsonl": LINE, "b.jsonl": 2 * LINE, "none.jsonl": b""},
    read_texts,
)
VIDEOS = ("video", "{uri: URI}", {"a.mp4": b"1", "a.txt": b"one", "b.mp4": b"2"}, read_videos)
MIXED = (
    "t2i",
    "{kind: mix, parts: {counted: {kind: folder, uri: URI/one}, not: {kind: jsonl, uri: URI/two}}}",
    {"one/a.png": b"1", "one/b.png": b"2", "two/c.jsonl": LINE},
    read_pictures,
)


@pytest.mark.parametrize("case", [TEXTS, VIDEOS, MIXED])
def test_a_whole_catalogue_passes(tmp_path, case):
    output = first_stage(tmp_path, *case)
    assert output.handed_on() == 0 < output.manifest.counts.total
    assert verdict_of("conservation", output).passed
    assert verdict_of("files_have_records", output).passed


@pytest.mark.parametrize(
    ("case", "lost", "said"),
    [
        (TEXTS, "b.jsonl", "gave no row, but has the record 'b.jsonl#"),
        (TEXTS, "", "gave no row, but has the record 'a.jsonl#"),
        (VIDEOS, "b.mp4", "'b.mp4' gave no row"),
        (MIXED, "counted/b.png", "lists 2 records, the catalogue has 1"),
        (MIXED, "not/", "shard not-000000 gave no row"),
    ],
)
def test_a_lost_file_fails(tmp_path, case, lost, said):
    verdict = verdict_of(
        "conservation", first_stage(tmp_path, *case, lose=lambda name: name.startswith(lost))
    )
    assert not verdict.passed
    assert said in verdict.why


def test_a_file_with_content_but_no_record_is_a_warning(tmp_path):
    family, source, files, read = TEXTS
    output = first_stage(tmp_path, family, source, files | {"blank.jsonl": b"\n\n"}, read)
    assert verdict_of("conservation", output).passed
    warning = verdict_of("files_have_records", output)
    assert not warning.passed
    assert "'blank.jsonl'." in warning.why


@pytest.mark.parametrize(("length", "is_whole"), [(None, True), (1024, False)])
def test_a_damaged_tar_is_a_warning(tmp_path, length, is_whole):
    files = {"part.tar": tar({"a.png": b"1", "b.png": b"2"})[:length]}
    output = first_stage(tmp_path, "t2i", "{kind: webdataset, uri: URI}", files, read_pictures)
    verdict = verdict_of("files_have_records", output)
    assert (verdict.passed, "'part.tar' is damaged" not in verdict.why) == (is_whole, is_whole)


@pytest.mark.parametrize(
    ("key", "rows", "passed"),
    [("subject/grouped", 0, True), ("subject/grouped", 1, False), ("subject/candidates", 1, True)],
)
def test_no_record_comes_from_an_input_that_kept_none(tmp_path, key, rows, passed):
    """But pairs are records of their own."""
    recipe = folder_recipe()
    before = output_of(tmp_path / "in", recipe, "subject/scored", [{"reason": "corrupt"}])
    output = output_of(tmp_path / "out", recipe, key, [{}] * rows, inputs={"subject/scored": [before.folder]})
    assert verdict_of("conservation", output).passed is passed
