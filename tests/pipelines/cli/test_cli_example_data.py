"""`nextscale example-data` with the user's own folders, so that nothing is downloaded."""

import pytest
from tests.jobs.sample_data.example_data.test_example_data import flower, read_files
from tests.jobs.sample_data.example_data.test_example_data import server as server
from tests.pipelines.cli.test_cli_inspect import write
from tests.pipelines.cli.test_cli_inspect_collection import resolve

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_edits
from nextscale.jobs.ingest.sources.settings import PairsSource
from nextscale.jobs.sample_data.example_data.datasets import PUBLISHED


@pytest.fixture
def example_data(in_process, tmp_path):
    """Run the command on three supplied folders. Later options override them."""
    files = {f"p/roses/{n}.jpg": flower(n) for n in range(9)} | {
        f"p/roses/{n}.txt": "a rose" for n in range(9)
    }
    files |= {f"s/dog/{n}.jpg": flower(n) for n in range(2)} | {"p/COPYING": "terms", "v/a.mp4": "x"}
    write(tmp_path, files)
    return lambda *words: in_process("example-data", "--photos=p", "--subjects=s", "--videos=v", *words)


@pytest.mark.parametrize("arguments", [[], ["it's: my #1"]])
def test_the_printed_command_reads_the_data(example_data, in_process, tmp_path, arguments):
    done, folder = example_data(*arguments), tmp_path / (arguments or ["data"])[0]
    assert done.returncode == 0
    expected = {"t2i": ["photos"], "edit": ["edits"], "subject": ["subjects"], "video": ["videos"]}
    assert resolve(done.stdout.splitlines()[-1], tmp_path) == expected
    assert resolve(in_process("inspect", str(folder)).stdout.splitlines()[-1], tmp_path) == expected
    source = PairsSource(uri=str(folder / "edits"))
    edits = [edit for shard in list_shards("edit", source) for edit in read_edits(source, shard, 10**6)]
    assert [(edit.reason, bool(edit.instruction)) for edit in edits] == [(None, True)] * 3
    assert len(list(folder.glob("photos/roses/*.txt"))) == 6
    assert (folder / "LICENSE-photos.txt").read_text() == "terms"
    credits = (folder / "CREDITS.md").read_text()
    assert (credits.count("your own data"), credits.count("CC BY")) == (3, 0)


def test_the_short_form_is_suggested_only_if_it_reads_the_same_data(example_data, tmp_path):
    assert "\nnextscale run data\n" in example_data().stdout
    write(tmp_path, {"data/clips/b.mp4": "x"})
    assert "nextscale run data" not in example_data().stdout


def test_a_family_that_fails_is_one_line_and_is_not_in_the_command(example_data, tmp_path):
    done = example_data("--videos=s")
    assert done.returncode == 1
    assert [line for line in done.stderr.splitlines() if "error" in line] == [
        f"error: videos: {tmp_path}/s: no videos of up to 100 MB. Check the path"
    ]
    assert set(resolve(done.stdout.splitlines()[-1], tmp_path)) == {"t2i", "edit", "subject"}


def test_only_a_failed_download_points_to_the_demo(example_data, in_process, server, monkeypatch):
    assert "make demo" not in example_data("--videos=s").stderr
    server.files.clear()
    monkeypatch.setitem(PUBLISHED, "videos", server.datasets["videos"])
    done = in_process("example-data", "--photos=p", "--subjects=s")
    assert done.returncode == 1
    assert "make demo" in done.stderr.splitlines()[-1]


def test_data_from_another_folder_is_not_replaced(example_data, tmp_path):
    example_data()
    files = read_files(tmp_path / "data")
    done = example_data("--subjects=p")
    assert (done.returncode, read_files(tmp_path / "data")) == (1, files)
    assert "To write it again, remove subjects" in done.stderr


@pytest.mark.parametrize(
    ("arguments", "words"),
    [(["--photos=nowhere"], "Correct --photos"), (["v/a.mp4"], "not a folder"), (["mine"], "exists already")],
)
def test_a_mistake_is_one_line_and_nothing_is_written(example_data, tmp_path, arguments, words):
    files = read_files(write(tmp_path, {"mine/CREDITS.md": "mine"}))
    done = example_data(*arguments)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert words in done.stderr
    assert read_files(tmp_path) == files
