"""After a source changes, the tokenizer stays frozen, and unchanged records of every family are reused."""

import re
import shutil
from collections import Counter
from types import SimpleNamespace

import dagster as dg
import numpy as np
import pytest
from PIL import Image, ImageOps
from tests.pipelines.test_automation import ask, ask_at_night, definitions_of, selected
from tests.pipelines.test_unified import ONE_WORKER, call
from tests.unified_inputs import FOLDERS, STAGES, as_options, name_sources, write_unified_inputs, write_video

import nextscale
from nextscale.assets.execution.sources import report_drops
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.curated_tars import captioned_units, iter_unit
from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.usefixtures("ray_session")

PACKS, JOINT = f"packs/{STAGES[0]}", "tokenizer/joint"


def succeed(home, *arguments):
    done = call(home, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def add_photo(path, seed):
    cells = np.random.default_rng([9, seed]).integers(256, size=(24, 32, 3), dtype=np.uint8)
    (image := Image.fromarray(cells).resize((128, 96))).save(path)
    return image


def find_tokenizer(home):
    (status,) = (one for one in nextscale.Project(home=home).status() if one.asset == JOINT)
    return status.state, status.folder and status.folder.rpartition("/")[2]


@pytest.fixture(scope="module")
def updated(tmp_path_factory, ray_session):
    """A home in which every source has gained a record in front of all others, so that every shard moved."""
    folder = tmp_path_factory.mktemp("updates")
    sources = name_sources(folder, *FOLDERS, "text", "understanding")
    overrides = write_unified_inputs(folder) | ONE_WORKER | sources | {"sources.t2i.shard_records": 5}
    overrides |= {"curation.understanding.text_rich": {}, f"stages.{STAGES[0]}.level": "large"}
    add_photo(folder / "photos/cropped.png", 0)
    home, options = folder / "home", ["--recipe", "unified", *as_options(overrides)]
    first = succeed(home, "run", *options, "--select", PACKS)
    tokenizer = find_tokenizer(home)
    add_photo(folder / "photos/+new.png", 1)
    add_photo(folder / "subjects/cat/+new.png", 2)
    ImageOps.grayscale(add_photo(folder / "edits/control/+new.png", 3)).save(folder / "edits/target/+new.png")
    (folder / "edits/target/+new.txt").write_text("Make it black and white.")
    write_video(folder / "videos/+new.mp4", 9)
    for rows in folder.glob("*/rows.jsonl"):
        rows.write_text(rows.read_text().splitlines()[0].replace("The", "One") + "\n" + rows.read_text())
    assert find_tokenizer(home) == tokenizer, "`status` lists the sources again"
    second = succeed(home, "run", "--select", PACKS)
    return SimpleNamespace(home=home, options=options, first=first, second=second, tokenizer=tokenizer)


@pytest.fixture
def home(updated, tmp_path):
    return shutil.copytree(updated.home.parent, tmp_path / "project", symlinks=True) / "home"


def test_the_run_reuses_every_unchanged_record_and_says_so(updated):
    reused = Counter()
    for asset, count in re.findall(r"(\w+/\w+).*reused the earlier results of (\d+)", updated.second):
        reused[asset] += int(count)
    expected = dict.fromkeys(("t2i/scored", "t2i/located", "understanding/read", "tokens/t2i"), 13)
    expected |= dict.fromkeys(("edit/scored", "tokens/edit", "subject/scored", "subject/embedded"), 8)
    expected |= dict.fromkeys(("video/scored", "video/tracked", "video/interleaved", "tokens/video"), 3)
    expected |= {"text/scored": 12, "understanding/checked": 8}
    assert {asset: reused[asset] for asset in expected} == expected
    assert "reused the earlier" not in updated.first


def test_reused_results_have_the_bytes_of_a_new_home(updated, tmp_path):
    stages = (
        "t2i/captioned,edit/scored,video/interleaved,text/scored,understanding/checked,understanding/read"
    )
    succeed(tmp_path / "new", "run", *updated.options, "--select", stages)
    projects = [nextscale.Project(home=home) for home in (updated.home, tmp_path / "new")]
    for key in (*stages.split(","), "t2i/scored", "video/scored", "video/tracked"):
        reused, computed = (read_manifest(*project.folders(key)).files for project in projects)
        assert reused == computed, key


def test_the_tokenizer_is_fitted_again_only_on_request(updated, home):
    assert f"run --rebuild {JOINT}" in updated.second
    succeed(home, "clean", "--yes")
    assert find_tokenizer(home) == updated.tokenizer
    succeed(home, "run", "--rebuild", "tokenizer/*", "--select", JOINT)
    state, refitted = find_tokenizer(home)
    assert (state, refitted == updated.tokenizer[1]) == ("fresh", False)
    (home.parent / "photos/+new.png").unlink()
    succeed(home, "run", "--select", JOINT)
    assert find_tokenizer(home) == ("fresh", refitted)


def test_another_setting_gets_its_own_tokenizer(updated, home):
    for size, is_same in ((8, False), (16, True)):
        succeed(home, "run", "--select", JOINT, f"--set=tokenizer.sizes.codebook_size={size}")
        assert (find_tokenizer(home) == updated.tokenizer) == is_same


@pytest.mark.parametrize(("name", "state"), [("cropped.png", "stale"), ("+new.png", "frozen")])
def test_a_purge_unfreezes_only_a_tokenizer_that_may_have_seen_the_image(updated, home, name, state):
    succeed(home, "forget", f"photos/{name}", "--purge", "--yes")
    assert (find_tokenizer(home)[1] == updated.tokenizer[1]) == (state == "frozen")


def test_a_damaged_record_is_refused_instead_of_fitting_again(home):
    (record,) = (home / "recipes/frozen").iterdir()
    record.write_text(record.read_text().replace("curated/", "../"))
    assert "the record of a frozen tokenizer is damaged" in call(home, "run", "--select", JOINT).stderr


def test_automation_never_fits_and_labels_its_runs(home):
    workspace = resume(str(home))
    project, label = workspace.project(), {"dagster/sensor_name": "pack_new_drops"}
    add_photo(home.parent / "photos/later.png", 4)
    with workspace.open_instance() as instance:
        report_drops(project, instance)
        assert {PACKS, JOINT} & {*selected(ask(project, instance)[0])} == {PACKS}
        shutil.rmtree(home / "recipes/frozen")  # as in a home of an earlier release
        for request in (ask(project, instance)[0], ask_at_night(project, instance)):
            assert {PACKS, JOINT, "t2i/scored"} & {*selected(request)} == {"t2i/scored"}
        job = definitions_of(project).resolve_job_def("bring_up_to_date")
        config = {"ops": {"make": {"config": {"selection": "t2i/scored"}}}}
        job.execute_in_process(config, instance=instance, tags=label)
        assert len(instance.get_runs(dg.RunsFilter(tags=label))) == 2


@pytest.mark.chaos
def test_every_family_shares_its_images_and_has_the_documents_of_a_new_home(updated, home, tmp_path):
    stages = "t2i/captioned,edit/mixed,subject/confirmed,video/interleaved,understanding/dialogues"
    stages += ",understanding/written"
    for file in home.parent.glob("**/+new.*"):
        file.rename(file.with_stem("zzz"))
    for rows in home.parent.glob("*/rows.jsonl"):
        rows.write_text("\n".join(rows.read_text().splitlines()[:-1]))
    succeed(home, "run", "--select", stages, "--set", "share_images=always")
    assert not any(home.glob("shared-images/[tev]*/*.tar")), "no image is new"
    succeed(home, "clean", "--yes", "--compact")
    options = [one.replace(str(updated.home.parent), str(home.parent)) for one in updated.options]
    succeed(tmp_path / "new", "run", *options, "--select", stages)
    for key in stages.split(","):
        (shared,), (whole,) = (nextscale.Project(home=one).folders(key) for one in (home, tmp_path / "new"))
        assert (tars := captioned_units(shared)) == captioned_units(whole)
        assert all(list(iter_unit(shared, tar)) == list(iter_unit(whole, tar)) for tar in tars), key
        assert any(not file.sha256 for file in read_manifest(shared).files), key
