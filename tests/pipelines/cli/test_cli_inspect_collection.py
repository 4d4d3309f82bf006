"""`nextscale inspect` on a folder with several families, and on single datasets that look like one."""

import itertools
import json
import os
import shlex
import shutil
from pathlib import Path
from tempfile import mkdtemp

import pytest
from tests.pipelines.cli.test_cli_inspect import CAT, JPEG, LAYOUTS, MESSAGES, line, parquet, write

from nextscale.jobs.discovery.discover import list_shards
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

SOMEBODY = 65534


def images(folders, count, name="{}.jpg"):
    return {f"{one}/{name.format(f'{one}{n}')}".lstrip("/"): JPEG for one in folders for n in range(count)}


DATA = {
    "t2i": images(["cats", "dogs", "owls"], 30),
    "edit": LAYOUTS["control and target"][1],
    "subject": images(["rex", "vase", "teapot"], 4),
    "video": {"walk.mp4": "x", "run.mp4": "x"},
    "understanding": LAYOUTS["content parts"][1],
    "text": {"a.jsonl": line(content=CAT)},
}
FLAT, VIDEOS = images([""], 5), DATA["video"]


def below(folders):
    return {f"{name}/{path}": data for name, files in folders.items() for path, data in files.items()}


def inspect_json(in_process, folder):
    done = in_process("inspect", str(folder), "--json")
    assert (done.returncode, done.stderr) == (0, "")
    return json.loads(done.stdout)


def resolve(command, tmp_path):
    """Return the folders that a printed command reads for each family, after listing their records."""
    words = shlex.split(command)
    assert words[:4] == ["nextscale", "run", "--recipe", "unified"]
    assert set(words[4::2]) == {"--set"}
    families = [setting.split("=")[0].split(".")[1] for setting in words[5::2]]
    sources = draft_with_fit(str(tmp_path / "home"), words[3], words[5::2]).recipe.sources.given()
    assert all(list_shards(family, sources[family]) for family in families)
    parts = {family: getattr(sources[family], "parts", {"": sources[family]}) for family in families}
    return {family: sorted(Path(one.uri).name for one in own.values()) for family, own in parts.items()}


@pytest.mark.parametrize(
    "names",
    [
        ["photos", "edits", "subjects", "videos", "dialogues", "text"],
        ["IMAGES", "Pairs", "DreamBooth", "Clips", "VQA", "Corpus"],
        ["f", "e", "d", "c", "b", "a"],
        ["it's: #1", 'a "b"', "$HOME `x`", "{a, b}", "é = *", "null "],
    ],
    ids=["usual", "other", "meaningless", "quoted"],
)
def test_every_family_is_listed_and_one_command_reads_them_all(in_process, tmp_path, names):
    folder = write(tmp_path / "my data", below(dict(zip(names, DATA.values(), strict=True))))
    expected = {family: [name] for family, name in zip(DATA, names, strict=True)}
    result, lines = inspect_json(in_process, folder), in_process("inspect", str(folder)).stdout.splitlines()
    assert {one["family"]: [one["name"]] for one in result["datasets"]} == expected
    assert lines[-1] == result["unified_command"]
    assert resolve(lines[-1], tmp_path) == expected
    for family, (name,) in expected.items():
        assert any(one.startswith(f"{name}/: ") and f"family {family}" in one for one in lines)


@pytest.mark.parametrize("families", list(itertools.combinations(DATA, 2)), ids="+".join)
def test_any_two_families_are_found_without_telling_names(in_process, tmp_path, families):
    folder = write(tmp_path / "in", below({"a": DATA[families[0]], "b": DATA[families[1]]}))
    found = {one["name"]: one["family"] for one in inspect_json(in_process, folder)["datasets"]}
    assert found == dict(zip("ab", families, strict=True))


def test_a_name_overrides_the_number_of_images_per_subfolder(in_process, tmp_path):
    folders = {"my photos": DATA["subject"], "Subjects": DATA["t2i"]}
    out = in_process("inspect", str(write(tmp_path / "in", below(folders)))).stdout
    assert resolve(out.splitlines()[-1], tmp_path) == {"t2i": ["my photos"], "subject": ["Subjects"]}
    assert "exchange `sources.t2i` and `sources.subject`" in out


def test_several_folders_of_one_family_become_a_mix(in_process, tmp_path):
    names = ["2024", "A b", "a-b", "no", "写真"]
    folders = dict.fromkeys(names, FLAT) | {"x": VIDEOS, "y": DATA["subject"], "z": DATA["subject"]}
    command = inspect_json(in_process, write(tmp_path / "in", below(folders)))["unified_command"]
    assert resolve(command, tmp_path) == {"t2i": names, "subject": ["y", "z"], "video": ["x"]}
    assert command.count("one_subject_per_folder: true") == 2


def test_inputs_and_outputs_beside_another_family_are_one_dataset(in_process, tmp_path):
    folders = {"before": FLAT, "after": FLAT | {"0.txt": CAT}, "clips": VIDEOS}
    command = inspect_json(in_process, write(tmp_path / "in", below(folders)))["unified_command"]
    assert resolve(command, tmp_path) == {"edit": ["in"], "video": ["clips"]}


def test_everything_else_is_listed_as_left_out(in_process, tmp_path):
    unused = {
        "archives": {"a.7z": "x"},
        "broken": {"a.parquet": "cut off"},
        "logo": {"a.png": JPEG},
        "riddles": LAYOUTS["triplets"][1],
        "stills": images(["walk", "run"], 3),
    }
    loose = {"README.md": "x", "credits.csv": "file,author\nphotos/0.jpg,Ann\n", "cover.jpg": JPEG}
    folder = write(tmp_path / "in", below({"photos": FLAT, "videos": VIDEOS, ".git": FLAT} | unused) | loose)
    (folder / "empty").mkdir()
    result, out = inspect_json(in_process, folder), in_process("inspect", str(folder)).stdout
    assert set(result["left_out"]) == {"empty/", *(f"{name}/" for name in unused), *loose}
    assert all(name in out.partition("left out:")[2] for name in result["left_out"])
    assert resolve(result["unified_command"], tmp_path) == {"t2i": ["photos"], "video": ["videos"]}


def test_an_unreadable_subfolder_is_left_out(in_process):
    folder = Path(mkdtemp())  # Unlike `tmp_path`, its parents can be read by everybody.
    write(folder, below({"photos": FLAT, "videos": VIDEOS, "private": FLAT}))
    assert inspect_json(in_process, folder)["left_out"] == {}
    folder.chmod(0o755)
    (folder / "private").chmod(0)
    user = os.geteuid()
    try:
        os.seteuid(user or SOMEBODY)  # Root could read the subfolder.
        done = in_process("inspect", str(folder))
    finally:
        os.seteuid(user)
        (folder / "private").chmod(0o755)
        shutil.rmtree(folder)
    assert (done.returncode, done.stderr) == (0, "")
    assert "private/: access denied" in done.stdout
    assert "private" not in done.stdout.splitlines()[-1]


CAPTIONS = f"file_name,text\nvideos/walk.mp4,{CAT}\n"
SINGLE = {
    "classes": DATA["t2i"],
    "subjects": DATA["subject"],
    "large and small classes": below({"a": DATA["t2i"], "b": DATA["subject"], "c": FLAT}),
    "before and after": below({"before": FLAT, "after": FLAT}),
    "splits": below({"train": DATA["t2i"], "test": DATA["subject"]}),
    "splits without outputs": below({"train": DATA["edit"], "Test_set": below({"control": FLAT})}),
    "the same classes twice": below({"big": DATA["t2i"], "small": images(["cats", "dogs", "owls"], 4)}),
    "annotations": below({"images": FLAT, "annotations": {"a.jsonl": line(id=0, text=CAT)}}),
    "captions by id": below({"videos": VIDEOS, "x": {"a.jsonl": line(video_id="walk", text=CAT)}}),
    "captions table": below({"videos": VIDEOS, "x": FLAT}) | {"metadata.csv": CAPTIONS},
    "thumbnails": below({"videos": VIDEOS, "thumbnails": FLAT}),
    "frames": below({"videos": VIDEOS, "x": images(["walk", "run"], 3)}),
    "dialogues apart": below({"x": {"a.jsonl": line(messages=MESSAGES)}, "images": FLAT, "videos": VIDEOS}),
    "years": below({"2023": FLAT | VIDEOS, "2024": {"0.jpg": JPEG} | VIDEOS}),
    "illustrations": below({"data": {"a.parquet": parquet(text=CAT)}, "images": {"a.png": JPEG}}),
}


@pytest.mark.parametrize("layout", SINGLE)
def test_a_single_dataset_with_subfolders_is_reported_as_one(in_process, tmp_path, layout):
    folder = str(write(tmp_path / "in", SINGLE[layout]))
    done = in_process("inspect", folder, "--json")
    assert "unified" not in done.stdout
    assert "defect" not in done.stderr


def test_the_fields_of_a_single_dataset_remain_and_options_choose_one(in_process, tmp_path):
    folder = write(tmp_path / "in", below({"photos": FLAT, "edits": DATA["edit"], "videos": VIDEOS}))
    result = inspect_json(in_process, folder)
    single = json.loads(in_process("inspect", str(folder), "--family", result["family"], "--json").stdout)
    assert set(result) - set(single) == {"datasets", "left_out", "unified_command"}
    assert {key: result[key] for key in single} == single
