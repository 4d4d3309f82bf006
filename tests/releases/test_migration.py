"""A home is migrated once, and either completely or not at all."""

import errno
import json
import os
import shutil
import sys
from pathlib import Path
from subprocess import PIPE

import pytest
from tests.releases.old_homes import OldProject
from tests.waiting import child_process, wait_for_line, wait_for_process

from nextscale.infra.errors import UserError
from nextscale.infra.files import held_files, storage
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.infra.system.alive import in_turn
from nextscale.pipelines.workspace.home import open_home, resume

HOMES = [("0.1.0", "home"), ("0.4.0", "passes-home"), ("0.5.0", "unified-home"), ("0.8.0", "nextflow-home")]
"""Between them, these homes need every step."""

pytestmark = [pytest.mark.integration, pytest.mark.core]


@pytest.fixture
def open_project(tmp_path, tmp_path_factory, monkeypatch, capfd):
    return lambda release: OldProject(release, tmp_path, tmp_path_factory, monkeypatch, capfd)


def read_files(home, hidden=True):
    paths = (one for one in Path(home).rglob("*") if one.is_file() and (hidden or one.name[0] != "."))
    return {str(one.relative_to(home)): one.read_bytes() for one in paths}


def restore(home, files):
    """Make a home have these files again, without changing the dates of the files that it has kept."""
    for name, data in read_files(home).items():
        if name not in files:
            Path(home, name).unlink()
        elif data != files[name]:
            Path(home, name).write_bytes(files[name])


def list_visible(files):
    return {name: data for name, data in files.items() if "/." not in f"/{name}"}


@pytest.mark.parametrize(("release", "home"), HOMES)
def test_a_home_is_migrated_once_and_only_its_records_change(open_project, caplog, release, home):
    open_project(release)
    before = read_files(home)
    open_home(home)
    after = read_files(home)
    assert resume(home).recipe.share_images == (release >= "0.7.0")
    assert read_files(home) == after
    assert [one.getMessage().partition(".")[0][:17] for one in caplog.records] == ["migrated the home"]
    assert json.loads(after["home.json"])["format"] == 4
    assert after["recipes/unmigrated.yaml"] == before["recipes/current.yaml"]
    assert before.keys() <= after.keys()
    changed = {name for name in after if after[name] != before.get(name)} - {"home.json", "corrections.json"}
    assert all(name.startswith("recipes/") for name in changed)


@pytest.mark.parametrize(("release", "home"), HOMES)
def test_a_kill_at_each_write_ends_in_the_same_home(open_project, monkeypatch, release, home):
    open_project(release)
    before, replace, left = read_files(home), os.replace, [10**6]

    def replace_until_killed(source, target):
        # Every file appears by a rename. After a kill, no clean-up runs either.
        left[0] -= 1
        if left[0] < 0:
            patch.setattr(Path, "unlink", lambda *_, **__: None)
            raise KeyboardInterrupt
        replace(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", replace_until_killed)
        open_home(home)
    wanted, writes, committed = read_files(home), 10**6 - left[0], []
    for allowed in range(writes):
        restore(home, before)
        left[0] = allowed
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patch.setattr(os, "replace", replace_until_killed)
            open_home(home)
        committed.append(Path(home, "home.json").exists())
        assert committed[-1] or read_files(home, hidden=False) == list_visible(before)
        open_home(home)
        assert read_files(home) == wanted, allowed
    assert committed == sorted(committed)
    assert {*committed} == {False, True}


def test_two_commands_that_open_a_home_at_once_migrate_it_once(open_project):
    old = open_project("0.1.0")
    before = read_files("home")
    open_home()
    wanted = read_files("home")
    restore("home", before)
    program = (
        "from nextscale.pipelines.migrate import home\n"
        "lock = home.in_turn\n"
        "home.in_turn = lambda path: lock(path, lambda: print('waiting', flush=True))\n"
        f"home.migrate_home({str(old.home)!r})"
    )
    command, lock = [sys.executable, "-c", program], in_turn(old.home / ".publishing-migration")
    lock.__enter__()
    with (
        child_process(command, stdout=PIPE, stderr=PIPE) as one,
        child_process(command, stdout=PIPE, stderr=PIPE) as other,
    ):
        for process in (one, other):  # Both have now seen the old format.
            wait_for_line(process.stdout, "the command to wait for the lock", "waiting")
        lock.__exit__(None, None, None)
        for process in (one, other):
            wait_for_process(process, "the migration")
        assert (one.returncode, other.returncode) == (0, 0)
        assert (one.stderr.read() + other.stderr.read()).count(b"migrated the home") == 1
    assert read_files("home") == wanted


@pytest.mark.parametrize("name", ["current.yaml", "layers.json", "home.json"])
def test_a_full_disk_leaves_the_home_as_it_was(open_project, monkeypatch, name):
    open_project("0.8.0")
    before, replace = read_files("home"), os.replace

    def replace_unless_full(source, target):
        if str(target).endswith(name):
            raise OSError(errno.ENOSPC, "No space left on device")
        replace(source, target)

    monkeypatch.setattr(os, "replace", replace_unless_full)
    with pytest.raises(UserError, match=f"/{name}: the disk is full.* not migrated"):
        open_home()
    assert (read_files("home"), held_files.FILES) == (before, {})


@pytest.mark.parametrize(
    ("release", "path", "text"),
    [
        ("0.8.0", "nextflow-home/recipes/current.yaml", "name: [cut"),
        ("0.8.0", "nextflow-home/recipes/current.yaml", "name: x\nformat: 3"),
        ("0.8.0", "nextflow-home/recipes/current.yaml", ""),
        ("0.8.0", "nextflow-home/recipes/layers.json", '{"current": {'),
        ("0.8.0", "nextflow-home/recipes/layers.json", '{"current": [1]}'),
        ("0.8.0", "nextflow-home/corrections.json", '{"actions": ['),
        ("0.1.0", "home/recipes/0.1.0-rebuilt.json", '{"assets": ['),
        ("0.1.0", "home/checkpoints/alignment/*/manifest.parquet", "cut off"),
    ],
)
def test_a_damaged_file_is_named_and_the_home_is_left_as_it_was(open_project, release, path, text):
    open_project(release)
    file, home = next(Path().glob(path), Path(path)), path.partition("/")[0]
    file.write_text(text)
    before = read_files(home)
    with pytest.raises(UserError, match="was not migrated") as raised:
        open_home(home)
    assert raised.value.where.endswith(str(file))
    assert (read_files(home), held_files.FILES) == (before, {})


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("home.json", '{"format": 5, "unknown": 1}'),
        ("recipes/current.yaml", "format: 4\n"),
        ("recipes/current.yaml", "# Stored by nextscale 9.0.0\nformat: 3\nz_loss: 0.0\n"),
    ],
)
def test_a_home_of_a_newer_release_is_refused_and_left_alone(open_project, path, text):
    old = open_project("0.8.0")
    (old.home / path).write_text(text)
    before = read_files("home")
    for command in (
        ["status"],
        ["models"],
        ["generate", "a"],
        ["run"],
        ["run", "--recipe=recipe.yaml"],
        ["clean"],
    ):
        with pytest.raises(UserError, match=f"{path}: .*Upgrade nextscale$"):
            old(*command)
    assert read_files("home") == before


@pytest.mark.parametrize(
    ("zero_stage", "metadata", "warns"),
    [
        (2, {"trained_parameters": 6e8}, True),
        (1, {"trained_parameters": 6e8}, False),
        (2, {"trained_parameters": 4e8}, False),
        (2, {"trained_parameters": 6e8, "learnt_from_all_packs": True}, False),
    ],
)
def test_a_stage_that_0_1_1_trained_on_some_packs_is_named(open_project, caplog, zero_stage, metadata, warns):
    old = open_project("0.1.1")
    text = (
        (old.home / "recipes/current.yaml").read_text().replace("zero_stage: 1", f"zero_stage: {zero_stage}")
    )
    (old.home / "recipes/current.yaml").write_text(text.replace("optimizer: false", "optimizer: true"))
    (folder,) = map(str, (old.home / "checkpoints/pretrain").iterdir())
    Output(folder).commit(read_manifest(folder).model_copy(update={"metadata": metadata}))
    open_home()
    assert ("/checkpoints/pretrain elsewhere" in caplog.text) == warns


def test_a_path_outside_the_home_is_never_moved(open_project):
    old = open_project("0.8.0")
    Path(".publishing-migrated-recipe.yaml").write_text("planted")
    (old.home / "home.json").write_text('{"format": 2, "pending": ["../recipe.yaml"]}')
    with pytest.raises(UserError, match=r"home\.json: the file is damaged"):
        open_home()
    assert Path("recipe.yaml").read_text() != "planted"


def test_a_home_in_a_bucket_is_migrated(open_project, s3_root, monkeypatch, tmp_path):
    open_project("0.4.0")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    shutil.rmtree("home/dagster")
    for name, data in read_files("home").items():
        if name.startswith(("recipes/", "raw/")):
            storage.publish_bytes(f"{s3_root}/home/{name}", data)
    assert resume(f"{s3_root}/home").recipe.inference.fast_kernels is None
    names = storage.object_stores.connect(s3_root, 1)[0].find(f"{s3_root}/home")
    assert any(name.endswith("/home.json") for name in names)
    assert not any(storage.TEMPORARY_PREFIX in name for name in names)
