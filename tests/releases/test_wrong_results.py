"""A home keeps no result that is known to be wrong, and a run stops before it would repeat a training."""

import hashlib
import json
from dataclasses import replace
from pathlib import Path

import pytest
from PIL import Image
from tests.jobs.ingest.sources.listed_files import put
from tests.pipelines.inbox import encode_image
from tests.releases.old_homes import OldProject
from tests.releases.test_homes import LAST, raise_version
from tests.unfitted import begin, draft

from nextscale.assets.curate import t2i
from nextscale.assets.graph import job_assets
from nextscale.assets.job_asset import WrongResult
from nextscale.assets.train import training
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs import recipe as recipe_module
from nextscale.jobs.ingest.sources.selection import listed
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes import drafting
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

OWN = (
    "name: mine\nmodel: {pretrained: builtin}\nsources: {t2i: {uri: ./a}}\nstages: {finetune: {steps: 30}}\n"
)
WATERMARK = 'curation.t2i.scores.mark={target: "builtin:watermark"%s}'


@pytest.fixture
def open_project(tmp_path, tmp_path_factory, monkeypatch, capfd, ray_session):
    return lambda release: OldProject(release, tmp_path, tmp_path_factory, monkeypatch, capfd)


@pytest.fixture
def first_defaults(tmp_path, monkeypatch):
    """Return a home that keeps the first default of every setting, beside the recipe `own.yaml`."""
    monkeypatch.chdir(tmp_path)
    Path("own.yaml").write_text(OWN)
    (home := tmp_path / "home").mkdir()
    (home / "home.json").write_text("{}")
    return str(home)


def mark_unmigrated(home):
    file = Path(home, "home.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"format": 2}))


@pytest.mark.parametrize(
    ("more", "limit"), [("", 0.94), (", max: 0.5", 0.5), (", options: {model: someone/else}", 0.5)]
)
def test_a_home_gets_the_watermark_limit_unless_its_user_chose_another(first_defaults, more, limit):
    home, settings = first_defaults, [WATERMARK % more]
    assert begin(home, "own.yaml", settings).recipe.curation.t2i.scores["mark"].max == 0.5
    mark_unmigrated(home)
    for one in (resume(home), draft(home, "own.yaml", settings), draft("new", "own.yaml", settings)):
        assert one.recipe.curation.t2i.scores["mark"].max == limit
    assert bool(resume(home).project().home_file.replaced) == (limit != 0.5)


@pytest.mark.parametrize("is_current", [True, False])
def test_an_unsafe_value_in_a_stored_shipped_recipe_is_replaced(first_defaults, monkeypatch, is_current):
    home, file = first_defaults, Path("marks.yaml").resolve()
    file.write_text(OWN + 'curation: {t2i: {scores: {mark: {target: "builtin:watermark", max: 0.5}}}}')
    monkeypatch.setattr(drafting, "list_shipped_files", lambda: {"marks": file})
    assert begin(home, "marks").recipe.curation.t2i.scores["mark"].max == 0.5
    if not is_current:
        begin(home, "own.yaml")
    mark_unmigrated(home)
    resume(home)
    assert draft(home, "marks").recipe.curation.t2i.scores["mark"].max == 0.94


def test_an_old_home_runs_a_new_shipped_recipe_with_its_checks(first_defaults):
    assert not begin(first_defaults, "own.yaml").recipe.curation.check_texts
    assert begin(first_defaults, "photos").recipe.curation == draft("new", "photos").recipe.curation
    assert draft(first_defaults, None, ["seed=1"]).recipe.curation.check_texts


def test_a_setting_keeps_the_other_entries_of_a_homes_earlier_default(first_defaults):
    setting = ["curation.video.classes.cats={words: [cat]}"]
    assert "person" in draft(first_defaults, "own.yaml", setting).recipe.curation.video.classes
    assert list(draft("new", "own.yaml", setting).recipe.curation.video.classes) == ["cats"]


def test_a_block_list_that_reaches_another_family_repeats_no_training(open_project, monkeypatch):
    old = open_project("0.8.0")
    for number in range(4):
        put(
            Path("edits"),
            {f"control/{number}.png": encode_image(number), f"target/{number}.txt": "Make it grey."},
        )
        Image.open(f"edits/control/{number}.png").convert("L").save(f"edits/target/{number}.png")
    Path("blocked.txt").write_text(hashlib.sha256(encode_image(0)).hexdigest())
    settings = [
        '--set=curation.t2i.scores.blocked={target: "builtin:hashes", options: {path: blocked.txt}}',
        "--set=sources.edit={kind: pairs, uri: edits}",
        "--set=curation.edit={target: {recolour: 1, style: 1, other: 1}, met: 0}",
        "--set=stages.alignment.mixture={edit: 1}",
        "--select=training/alignment",
    ]
    with monkeypatch.context() as patch:
        patch.setattr(
            recipe_module, "add_shared_scores", lambda family, scores, _: dict(scores.get(family, {}))
        )
        assert "training/alignment" in old.run(*settings)
    mark_unmigrated(old.home)
    assert (
        "a block list or a safety score applied only to the family that set it"
        in old.status()["edit/size_matched"]["why"]
    )
    with pytest.raises(UserError, match="would be trained again because a default was unsafe: a block list"):
        old.run(*settings)
    assert old.run(*settings, "--rebuild=training/alignment+") == ["training/alignment"]


def test_a_home_that_trained_on_a_test_split_stops(open_project, monkeypatch):
    old = open_project("0.8.0")
    command = ["--set=stages.alignment.steps=4", "--select=training/alignment"]
    for path in sorted(Path("images").iterdir()):
        (folder := Path("images", "test" if path.stem < "04" else "train")).mkdir(exist_ok=True)
        path.rename(folder / path.name)
    with monkeypatch.context() as patch:
        patch.setattr(listed, "_find_splits", lambda *_: None)
        assert "training/alignment" in old.run(*command)
    for path in old.home.glob("raw/t2i/current/*.readers"):
        path.unlink()
    with pytest.raises(UserError, match=r"would be trained again .* --rebuild training/alignment\+"):
        old.run(*command)
    assert "test_split" in old("trace", "test/00.png")


@pytest.mark.parametrize("release", ["0.1.0", "0.8.0"])
def test_a_wrong_training_is_stale_and_repeated_only_on_request(open_project, monkeypatch, release):
    old = open_project(release)
    old.status()
    raise_version(monkeypatch, training, corrections={"4": WrongResult("the loss counts every token")})
    status = old.status()["training/alignment"]
    assert status["state"] == "stale"
    assert status["why"].startswith("older code gave a wrong result; since then: the loss counts every token")
    with pytest.raises(UserError, match=r"training/alignment: would be trained again .* add --rebuild"):
        old.run()
    assert old.run("--rebuild=training/alignment+", f"--select={LAST[0]}")[-1] == LAST[0]


@pytest.mark.parametrize(("note", "is_rebuilt"), [(WrongResult, True), (str, False)])
def test_a_wrong_curation_is_rebuilt_and_an_improved_one_is_not(open_project, monkeypatch, note, is_rebuilt):
    old, before = open_project("0.8.0"), t2i.assets

    def correct(asset):
        version = str(int(asset.version) + 1)
        return replace(asset, version=version, corrections={version: note("a fix")})

    monkeypatch.setattr(
        t2i, "assets", lambda recipe: [correct(one) if one.tokens else one for one in before(recipe)]
    )
    assert old.status()["t2i/captioned"]["state"] == ("stale" if is_rebuilt else "outdated")
    models = old.models("alignment")
    assert old.run("--select=+t2i/captioned") == ["t2i/captioned"] * is_rebuilt
    outputs = [read_manifest(str(one)) for one in old.home.glob("curated/t2i/captioned/*/*")]
    assert len(outputs) == 1 + is_rebuilt
    assert len({tuple(one for one in output.files if one.path.endswith(".tar")) for output in outputs}) == 1
    if len({output.hash for output in outputs}) == 1:
        assert old.run() == []
    else:  # The catalogue's footer names the version of pyarrow that wrote it.
        with pytest.raises(UserError, match="training/alignment: would be trained again"):
            old.run()
    assert [one["folder"] for one in old.models("alignment")] == [one["folder"] for one in models]


def test_documents_with_unblurred_small_faces_are_not_reused():
    for settings, is_reused in (([], True), (["curation.blur_faces={}"], False)):
        assets = job_assets(read_recipe(str(list_shipped_files()["folder"]), settings))
        assert bool(next(one for one in assets if one.key == "t2i/captioned").earlier_versions) == is_reused
