"""Downloads for tables, whose records may have several images."""

from ingest.sources.listed_files import lines, put

from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.ingest.sources.read import read_edits
from nextscale.jobs.ingest.sources.settings import EditTableSource
from nextscale.jobs.ingest.sources.shards import read_shards


def test_an_edit_needs_all_its_images_and_a_later_round_requests_only_failed_edits(
    tmp_path, server, limits, fetch, make_picture
):
    url = [server.url(f"/picture/{n}") for n in range(7)]
    cells = [([url[0], url[1]], url[2]), ([url[3]], url[4]), (["own.jpg"], "own.jpg"), (["own.jpg"], url[5])]
    rows = [{"a": before, "b": after, "c": "do it"} for before, after in [*cells, (None, url[6])]]
    put(tmp_path / "in", {"a.jsonl": lines(rows), "own.jpg": make_picture(9)})
    seeds = {make_picture(n): n for n in range(10)}

    def run(number):
        columns = {"before": "a", "after": "b", "instruction": "c"}
        source = EditTableSource(uri=str(tmp_path / "in"), columns=columns, fetch=limits(round=number))
        folder = fetch(source, f"round-{number}", "edit")
        (shard,) = read_shards(folder)
        edits = list(read_edits(source, shard, 10_000))
        assert len(edits) == shard.records
        assert list(read_edits(source, shard, 10_000, frozenset([edits[-2].source]))) == [edits[-2]]
        images = [one.reason or [seeds[image] for image in (*one.inputs, one.output)] for one in edits]
        return read_catalogue(folder)["status"].to_pylist(), images

    server.down.add("/picture/3")
    assert run(0) == (["kept", "errored", "kept", "kept", "kept"], [[0, 1, 2], [9, 9], [9, 5], "no_image"])
    server.down.clear()
    server.requests.clear()
    assert run(1) == (["kept"] * 5, [[0, 1, 2], [3, 4], [9, 9], [9, 5], "no_image"])
    assert server.requests.keys() == {"/picture/3", "/picture/4"}


def test_a_shard_whose_downloads_all_fail_does_not_count_them_again(
    tmp_path, server, limits, fetch, make_picture
):
    rows = [{"a": "own.jpg", "b": after, "c": "do it"} for after in (server.url("/picture/0"), "own.jpg")]
    put(tmp_path / "in", {"a.jsonl": lines(rows), "own.jpg": make_picture(9)})
    server.down.add("/picture/0")
    columns = {"before": "a", "after": "b", "instruction": "c"}
    source = EditTableSource(uri=str(tmp_path / "in"), columns=columns, fetch=limits())
    (shard,) = read_shards(fetch(source, "fetched", "edit"))
    assert [one.reason for one in read_edits(source, shard, 10_000)] == [None] * shard.records == [None]
