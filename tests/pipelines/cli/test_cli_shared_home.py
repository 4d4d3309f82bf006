"""Two users with a common group work in one home, whose files follow the umask."""

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from PIL import Image
from tests.pipelines.cli.command_batch import run_commands
from tests.pipelines.cli.conftest import COMMAND
from tests.waiting import JOB_DEADLINE_SECONDS, child_process, wait_until

from nextscale.infra.files import storage
from nextscale.infra.system.alive import show_life

GROUP, OWNER, COLLEAGUE = 61000, 61001, 61002

CURATE = [
    "run",
    "--recipe=folder",
    "--fit=off",
    "--set=sources.t2i.uri=images",
    "--select=t2i/scored",
]


@pytest.fixture
def team():
    """A setgid folder of the group. Unlike `tmp_path`, other users can reach it."""
    if os.geteuid() != 0:
        pytest.skip("acting as other users needs root")
    with TemporaryDirectory() as name:
        folder = Path(name)
        os.chown(folder, 0, GROUP)
        folder.chmod(0o2775)
        for user in (OWNER, COLLEAGUE):
            (folder / str(user)).mkdir()
            os.chown(folder / str(user), user, GROUP)
        if subprocess.run(
            ["env", sys.executable, "-c", "import nextscale"], **as_user(folder, OWNER)
        ).returncode:
            pytest.skip("other users cannot read this installation")
        yield folder


def as_user(team, user, umask=0o002):
    """Return the options of `subprocess` for a user with private caches. Both users share /tmp."""
    own = dict.fromkeys(("HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"), str(team / str(user)))
    environment = os.environ | own | {"USER": f"user{user}", "NEXTSCALE_HOME": str(team / "home")}
    environment.pop("TESTS_LAUNCHER", None)  # it would run workers as root
    return {"user": user, "group": GROUP, "extra_groups": [], "umask": umask, "env": environment, "cwd": team}


def find_wrong_modes(folder, umask):
    """Return the permissions of all files and folders that differ from what the umask gives."""
    modes = {path: stat.S_IMODE(path.stat().st_mode) & 0o777 for path in folder.rglob("*")}
    return {
        str(path): oct(mode)
        for path, mode in modes.items()
        if mode != (0o777 if path.is_dir() else 0o666) & ~umask
    }


@pytest.mark.parametrize("umask", [0o002, 0o077])
def test_locks_and_temporary_folders_follow_the_umask(tmp_path, umask):
    before = os.umask(umask)
    try:
        with show_life(tmp_path / "locks" / "one"), storage.temporary_folder(str(tmp_path / "output")):
            assert len(list(tmp_path.rglob("*"))) == 4
            assert find_wrong_modes(tmp_path, umask) == {}
    finally:
        os.umask(before)


@pytest.mark.integration
def test_a_private_home_names_the_command_that_shares_it(team):
    (team / "images").mkdir()
    Image.effect_noise((96, 96), 50).convert("RGB").save(team / "images" / "one.png")
    (made,) = run_commands([CURATE], **as_user(team, OWNER, umask=0o027))
    assert made.code == 0, made.errors
    assert find_wrong_modes(team / "home", 0o027) == {}
    commands = [["status"], CURATE, ["clean", "--yes"]]
    status, *refused = run_commands(commands, **as_user(team, COLLEAGUE))
    assert "1 fresh" in status.out
    what = f"{team}/home/dagster: the home is read-only (this folder belongs to user {OWNER})"
    fix = f"chmod -R g+rwX {team}/home"
    line = f"error: {what}. Choose another place, or ask user {OWNER} to run: {fix}\n"
    assert [one.errors for one in refused] == [line, line]
    subprocess.run(fix.split(), check=True, **as_user(team, OWNER))
    assert [one.errors for one in run_commands(commands, **as_user(team, COLLEAGUE)) if one.code] == []


@pytest.mark.chaos
def test_a_colleague_resumes_a_killed_training_and_cleans(team):
    shutil.copy(Path(__file__).with_name("tiny.yaml"), team)
    home, train = team / "home", ["run", "--select=tokenizer/pixel"]
    settings = ["--recipe=tiny.yaml", "--set=sources.t2i.count=30", "--set=tokenizer.pixel.steps=30"]
    with child_process([COMMAND, *train, *settings], **as_user(team, OWNER)) as process:
        wait_until(
            lambda: any(home.glob("checkpoints/tokenizer/pixel/*/checkpoints/step-*/rank-00000.json")),
            "the first checkpoint",
            seconds=JOB_DEADLINE_SECONDS,
            process=process,
        )
    (output,) = home.glob("checkpoints/tokenizer/pixel/*")
    assert not (output / "manifest.parquet").exists()
    assert find_wrong_modes(home, 0o002) == {}
    other_recipe = ["run", "--select=t2i/filtered", "--set=curation.t2i.filters.min_side=31"]
    (resumed,) = run_commands([train], **as_user(team, COLLEAGUE))
    assert resumed.code == 0, resumed.errors
    assert (output / "manifest.parquet").stat().st_uid == COLLEAGUE
    assert "from step" in resumed.errors
    assert find_wrong_modes(home, 0o002) == {}
    (made,) = (home / "curated/t2i/filtered").glob("*/*")
    results = run_commands([other_recipe, ["clean", "--yes", "--stale"]], **as_user(team, COLLEAGUE))
    assert [one.errors for one in results if one.code] == []
    assert not made.exists()
