"""`nextscale run FOLDER` does what `inspect` proposes, and a home keeps its reading of the folder."""

import io
import json
import random
import shlex
from pathlib import Path

import pytest
from PIL import Image
from tests.pipelines.cli.test_cli_inspect import CAT, LAYOUTS, parquet, write
from tests.pipelines.cli.test_cli_inspect_collection import DATA, VIDEOS, below
from tests.unfitted import begin

from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.places import roots
from nextscale.pipelines.api.build import RunResult
from nextscale.pipelines.workspace.home import resume


def photos(folders, count, side=80):
    Image.new("RGB", (side, side), "red").save(data := io.BytesIO(), "JPEG")
    return {f"{one}/{one}{n}.jpg".lstrip("/"): data.getvalue() for one in folders for n in range(count)}


PETS, FLAT = photos(["rex", "tom", "bob"], 4), photos([""], 5)
SEVERAL = below({"photos": FLAT, "edits": DATA["edit"], "subjects": PETS, "videos": VIDEOS})


@pytest.fixture
def run(in_process, monkeypatch, tmp_path):
    """Run a command up to the point at which the home stores its recipe; return that recipe and stderr."""

    def store(workspace, *_):
        workspace.keep_recipe()
        return RunResult(workspace.home, workspace.recipe, [], [], [])

    monkeypatch.setattr("nextscale.pipelines.api.build.run_request", store)
    monkeypatch.setattr("nextscale.infra.files.torch_weights.can_get_weights", lambda _: False)

    def run(*words, home="home"):
        done = in_process("run", *map(str, words), "--home", str(tmp_path / home), "--select", "*")
        assert done.returncode == 0, done.stderr
        return resume(str(tmp_path / home)).recipe, done.stderr

    return run


def read(recipe):
    sources = recipe.sources.given().items()
    return {family: sorted(Path(root.folder).name for root in roots(one)) for family, one in sources}


def words_after(text, marker):
    return shlex.split(text.partition(marker)[2].strip().splitlines()[0])


FOLDERS = {
    "photos": (FLAT, "photos", {"t2i"}),
    "icons": (photos([""], 5, 32), "folder", {"t2i"}),
    "subjects": (PETS, "unified", {"subject"}),
    "several": (SEVERAL, "unified", {"t2i", "edit", "subject", "video"}),
    "mixed": (below({"a": FLAT, "b": FLAT, "c": VIDEOS}), "unified", {"t2i", "video"}),
    "videos": (VIDEOS, "unified", {"video"}),
    "edits": (DATA["edit"], "unified", {"edit"}),
    "dialogues": (DATA["understanding"], "unified", {"understanding"}),
    "texts": (DATA["text"], "unified", {"text"}),
    "tars": (LAYOUTS["img2dataset"][1], "folder", {"t2i"}),
}


@pytest.mark.parametrize("name", FOLDERS)
def test_both_commands_that_inspect_prints_give_one_recipe(run, in_process, tmp_path, name):
    files, recipe_name, families = FOLDERS[name]
    folder = write(tmp_path / 'it\'s: "a", #1 é 写真' / name, files)
    printed = in_process("inspect", str(folder)).stdout.partition("to train")[2]
    short, long = words_after(printed, ":")[2:], words_after(printed, "which is short for:")[2:]
    assert short == [str(folder)]
    recipe, said = run(*short)
    assert (recipe.name, set(read(recipe))) == (recipe_name, families)
    assert said.startswith(f"recognised in {folder}:\n")
    assert run(*long, home="other")[0] == recipe
    for home in ("home", "other"):
        again, said = run(*short, home=home)
        assert (again, "continued" in said, "differently" in said) == (recipe, True, False)


@pytest.mark.parametrize("name", ["pets", "images"])
def test_a_guess_is_named_with_the_option_for_the_other_reading(run, tmp_path, name):
    write(tmp_path / name, PETS)
    recipe, said = run(name)
    assert read(recipe) == {"t2i": [name]}
    recipe, said = run(name, *words_after(said.partition("guessed:")[2], "add:"))
    assert (read(recipe), "guessed" in said) == ({"subject": [name]}, False)
    assert recipe.sources.subject.one_subject_per_folder
    assert run(name)[0] == recipe


@pytest.mark.parametrize(
    "files", [FLAT, photos(["cats", "dogs"], 101), SEVERAL], ids=["flat", "classes", "named"]
)
def test_a_clear_reading_is_no_guess(run, tmp_path, files):
    assert "could also hold" not in run(write(tmp_path / "in", files))[1]


def test_a_guess_about_one_of_several_datasets_can_be_changed(run, tmp_path):
    write(tmp_path / "in", below({"a": FLAT, "b": PETS, "c": VIDEOS}))
    recipe, said = run("in")
    assert read(recipe) == {"t2i": ["a"], "subject": ["b"], "video": ["c"]}
    recipe, _ = run("in", *words_after(said.partition("guessed: b/")[2], "add:"))
    assert read(recipe) == {"t2i": ["a", "b"], "video": ["c"]}
    assert run("in")[0] == recipe


@pytest.mark.parametrize("names", [["a"], ["a", "b"]])
def test_the_guessed_direction_of_edits_can_be_swapped(run, tmp_path, names):
    write(tmp_path / "in", below(dict.fromkeys(names, DATA["edit"]) | {"c": VIDEOS}))
    options = words_after(run("in")[1], "To swap them, add:")
    for home in ("home", "new"):
        source = run("in", *options, home=home)[0].sources.edit
        assert (source.parts["a"] if names[1:] else source).outputs == "control"


@pytest.mark.parametrize("options", [[], ["--recipe", "unified"]])
@pytest.mark.parametrize(
    ("before", "added"),
    [
        (below({"a": PETS, "b": VIDEOS}), below({"a": photos(["rex", "tom", "bob"], 40)})),
        (below({"a": FLAT}), below({"b": VIDEOS})),
        (FLAT, {f"{n}.mp4": "x" for n in range(9)}),
        (below({"a": FLAT, "b": VIDEOS}), below({"c": DATA["edit"]})),
    ],
    ids=["more of each", "a second family", "mostly videos", "a third family"],
)
def test_new_files_change_the_reading_only_on_request(run, tmp_path, before, added, options):
    recipe, _ = run(write(tmp_path / "in", before), *options)
    again, said = run(write(tmp_path / "in", added), *options)
    assert again == recipe
    fresh, _ = run("in", home="new")
    assert read(fresh) != read(recipe)
    changed, _ = run(*words_after(said, "To change to that reading:")[2:])
    assert read(changed) == read(fresh)
    assert "differently" not in run("in")[1]


def test_a_new_file_format_does_not_replace_the_source(run, tmp_path):
    recipe, _ = run(write(tmp_path / "in", FLAT), "--recipe", "photos")
    table = parquet(image=FLAT["0.jpg"] + random.Random(0).randbytes(50_000), caption=CAT)
    again, said = run(write(tmp_path / "in", {"a.parquet": table}), "--recipe", "photos")
    assert (again, "kind: parquet" in said) == (recipe, True)


def test_another_folder_replaces_the_sources_and_says_so(run, tmp_path):
    write(tmp_path / "in", SEVERAL)
    run("in/photos")
    whole, said = run("in")
    assert (len(read(whole)), "last ran the recipe photos" in said) == (4, True)
    assert read(run("in/photos")[0]) == {"t2i": ["photos"]}
    run("in")
    (tmp_path / "in/videos").rename(tmp_path / "in/clips")
    assert read(run("in")[0])["video"] == ["clips"]


def test_the_home_of_the_demo_gets_a_new_recipe_and_can_return(run, tmp_path):
    demo = begin(str(tmp_path / "home"), "demo").recipe
    recipe, said = run(write(tmp_path / "in", FLAT))
    assert (recipe.name, read(recipe)) == ("photos", {"t2i": ["in"]})
    assert run(*words_after(said, "To return to them:")[2:])[0] == demo


def test_the_users_options_win_and_stay(run, tmp_path):
    write(tmp_path, below({"in": FLAT, "all": SEVERAL}))
    recipe, _ = run("in", "--recipe", "folder", "--fit", "32", "--set", "sources.t2i.shard_records=7")
    assert (recipe.name, recipe.levels["256"].cell, recipe.sources.t2i.shard_records) == ("folder", 4, 7)
    assert run("in")[0] == recipe
    recipe, _ = run("in", "--set", "sources.video.uri=all/videos", home="b")
    assert (recipe.name, read(recipe)) == ("unified", {"t2i": ["in"], "video": ["videos"]})
    recipe, _ = run("all", "--set", "sources.video=null", "--set", "sources.t2i.uri=in", home="c")
    assert read(recipe) == {"t2i": ["in"], "edit": ["edits"], "subject": ["subjects"]}
    recipe, _ = run("all/subjects", "--recipe", "finetune", home="d")
    assert recipe.sources.subject.one_subject_per_folder
    assert run("all/subjects", home="d")[0] == recipe


@pytest.mark.parametrize("setting", ["sources.video=null", "sources.edit.uri={other}"])
def test_a_source_that_was_removed_or_added_stays_so_without_its_setting(run, tmp_path, setting):
    folder = write(tmp_path / "data", below({"photos": FLAT, "videos": VIDEOS}))
    setting = setting.format(other=write(tmp_path / "other", DATA["edit"]))
    first, _ = run(folder, "--set", setting)
    again, printed = run(folder)
    assert again == first
    assert "on other data" not in printed
    assert read(run(folder, home="new")[0]) != read(first)


def test_splits_are_one_dataset(run, tmp_path):
    recipe, _ = run(write(tmp_path / "in", below({"train": photos(["a", "b"], 40), "test": PETS})))
    assert read(recipe) == {"t2i": ["in"]}


@pytest.mark.integration
def test_a_folder_in_a_bucket(run, in_process, s3_root):
    for name, data in SEVERAL.items():
        storage.publish_bytes(f"{s3_root}/in/{name}", data if isinstance(data, bytes) else data.encode())
    recipe, _ = run(f"{s3_root}/in/")
    assert (recipe.sources.video.uri, len(read(recipe))) == (f"{s3_root}/in/videos", 4)
    assert "continued" in run(f"{s3_root}/in")[1]
    done = in_process("run", f"{s3_root}/nothing")
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (["gone"], "nextscale example-data gone"),
        (["gone/photos"], "hf://datasets/gone/photos"),
        ([""], "Name a folder"),
        (["empty"], "Put your data into it"),
        (["in/0.jpg"], "nextscale run in"),
        (["notes"], "Name a folder with images"),
        (["hollow"], "Name a folder with images"),
        (["damaged"], "copied completely"),
        (["table"], "nextscale inspect table"),
        (["riddles"], "nextscale inspect"),
        (["demo"], "--recipe demo"),
        (["my.yaml"], "--recipe my.yaml"),
        (["gone.yml"], "--recipe gone.yml"),
        (["seed=1"], "--set"),
        (["in", "--family", "video"], "Leave out --family"),
        (["in", "--family", "photos"], "Use t2i"),
        (["in", "--recipe", "nope"], "shipped recipe"),
        (["--family", "t2i"], "needs a folder"),
    ],
)
def test_a_mistake_is_one_line_and_creates_no_home(in_process, tmp_path, arguments, remedy):
    others = {"my.yaml": "name: mine", "notes/README.md": CAT, "table/a.parquet": parquet(a=1, b=2)}
    damaged = {f"damaged/{n}.jpg": "not an image" for n in range(20)}
    write(tmp_path, below({"in": FLAT, "riddles": LAYOUTS["triplets"][1]}) | others | damaged)
    for name in ("empty", "hollow/a"):
        (tmp_path / name).mkdir(parents=True)
    done = in_process("run", *arguments)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert remedy in done.stderr
    assert not (tmp_path / "home").exists()


@pytest.mark.integration
@pytest.mark.parametrize("home", [".nextscale", "out"])
def test_a_real_run_in_the_folder_itself_continues(nextscale, tmp_path, home):
    folder = write(tmp_path / "my photos", FLAT)
    words = ("run", ".", "--select", "t2i/scored", "--home", home, "--json")
    runs = [nextscale(*words, cwd=folder) for _ in range(2)]
    assert [done.stderr.splitlines()[0] for done in runs] == ["recognised in .:"] * 2
    scored = [json.loads(done.stdout)["assets"][-1] for done in runs]
    assert [(one["counts"]["total"], one["reused"]) for one in scored] == [(5, False), (5, True)]
