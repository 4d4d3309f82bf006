"""`tokenizer.pretrained`: its graph, its import jobs, and what is refused before anything runs."""

import json
import shutil
import warnings
from pathlib import Path

import pytest
import torch
import var_reference
from huggingface_hub import constants
from safetensors.torch import load_file, save_file
from tests.jobs.support import publish_captioned
from tests.shipped_recipes import ALL_FAMILIES
from tokenflow_weights import SMALL_SIGLIP, random_weights

from nextscale.assets.checks import Published
from nextscale.assets.graph import job_assets
from nextscale.assets.planner.grouping import grouped
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.notices import Notice
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.fingerprints.pins import apply_pins
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer, new_transformer
from nextscale.jobs.plan.preflight.model_checks import check_models
from nextscale.jobs.plan.preflight.tokenizer_checks import check_tokenizer
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.workspace.recipes.reading import read_recipe

BUILTIN = find_weights("builtin/")
COMMIT = "c" * 40


def recipe_with(name, cell=8, schedule=(1, 2, 4), **more):
    stage = {"level": "only", "steps": 1, "learning_rate": 1e-3, "packing": {"max_tokens": 128}}
    values = {
        "name": "imported",
        "sources": {"t2i": {"kind": "scenes", "count": 8}},
        "levels": {
            "only": {"schedule": list(schedule), "cell": cell},
            "unused": {"schedule": [1], "cell": 3},
        },
        "tokenizer": {"pretrained": str(name)},
        "model": {"preset": "tiny"},
        "stages": {"first": stage},
    }
    return Recipe.model_validate(values | more)


def of_tokenizer(recipe):
    return {asset.key: asset for asset in job_assets(recipe) if "tokenizer" in asset.key}


def check_before_a_run(recipe, home):
    jobs = {key: asset.settings(recipe, None) for key, asset in of_tokenizer(recipe).items()}
    assert check_models(str(home), recipe, jobs, runs=True) == []


def make(recipe, key, folder):
    """Run the job of an asset, after those of its inputs that are not in the folder yet."""
    asset = of_tokenizer(recipe)[key]
    inputs = {one: [str(folder / one)] for one in asset.inputs}
    for one in inputs:
        if not (folder / one).exists():
            make(recipe, one, folder)
    settings = asset.settings(recipe, None)
    spec = JobSpec(asset=key, fingerprint="f", inputs=inputs, output=str(folder / key), settings=settings)
    load_job(asset.job)(spec, SilentReporter())
    return spec.output


@pytest.fixture
def export(tmp_path):
    return shutil.copytree(BUILTIN, tmp_path / "export", ignore=shutil.ignore_patterns("transformer"))


@pytest.fixture
def repository(tmp_path, monkeypatch):
    """The empty folder of `owner/name` in a cache of the hub."""
    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    root = tmp_path / "hub/models--owner--name"
    (root / "refs").mkdir(parents=True)
    (root / "refs/main").write_text(COMMIT)
    (root / "snapshots" / COMMIT).mkdir(parents=True)
    return root / "snapshots" / COMMIT


def test_nothing_of_the_tokenizer_is_trained_or_waits_for_data():
    recipe = recipe_with("builtin")
    assets = of_tokenizer(recipe)
    assert list(assets) == ["tokenizer/joint", "tokenizer/decoder", "evaluation/tokenizer"]
    assert [asset.key for asset in job_assets(recipe) if asset.is_training] == ["training/first"]
    assert assets["tokenizer/joint"].inputs == ()
    jobs = list(grouped(job_assets(recipe)))
    assert jobs.index("import_tokenizer") < jobs.index("extract_t2i")
    assert not any(job.startswith("train_") and job != "train_first" for job in jobs)
    assert Recipe.model_validate_json(recipe.model_dump_json()) == recipe


@pytest.mark.parametrize("name", ["demo", "scenes", "scenes-more", "scenes-refine", "scenes-stories"])
def test_one_setting_replaces_the_trainings_of_a_shipped_recipe(name):
    settings = ["tokenizer.pretrained=builtin", "tokenizer.level=none"]
    recipe = read_recipe(str(list_shipped_files()[name]), settings)
    assert not any(asset.is_training for asset in of_tokenizer(recipe).values())
    check_tokenizer(recipe)


def test_without_it_the_first_training_is_required():
    with pytest.raises(UserError, match=r"tokenizer: 'pixel' is missing\. Add it, or name a finished"):
        read_recipe(ALL_FAMILIES, ["tokenizer.pixel=null"])


def test_a_semantic_encoder_is_imported_or_trained_only_for_curation(export):
    def semantic(name, **more):
        curation = {"t2i": {"embedding": {}}}
        recipe = recipe_with(name, curation=curation, tokenizer={"pretrained": str(name), **more})
        asset = of_tokenizer(recipe).get("tokenizer/semantic")
        return asset and ("trained" if asset.is_training else "imported")

    assert semantic("builtin") == semantic(export) == semantic("owner/name") == "imported"
    assert semantic(export / "joint") == semantic("owner/name/vae.pth@main") == "trained"
    assert semantic(export, semantic={"pretrained": "owner/siglip"}) is None


@pytest.mark.parametrize("name", ["builtin", "{export}", "owner/name"])
def test_an_export_is_copied_byte_for_byte(name, export, repository, tmp_path):
    shutil.copytree(export, repository, dirs_exist_ok=True)
    recipe = recipe_with(name.format(export=export), curation={"t2i": {"embedding": {}}})
    check_before_a_run(recipe, tmp_path)
    recipe = apply_pins(str(tmp_path), recipe)
    for part in ("semantic", "joint", "decoder"):
        made = Path(make(recipe, f"tokenizer/{part}", tmp_path), "model")
        wanted = {path.name: path.read_bytes() for path in (BUILTIN / part).iterdir()}
        assert {path.name: path.read_bytes() for path in made.iterdir()} == wanted


@pytest.mark.integration
@pytest.mark.parametrize("name", ["{repository}/vae.pth", "owner/name/vae.pth", "{repository}", "owner/name"])
def test_published_files_are_converted(name, repository, tmp_path):
    weights = var_reference.random_weights()
    torch.save(weights, repository / "vae.pth")
    save_file(weights, repository / "model.safetensors")  # as Switti publishes it
    (repository / "config.json").write_text(json.dumps({"ch": 32, "reso": 512, "share_quant_resi": 4}))
    recipe = recipe_with(name.format(repository=repository), cell=4)
    with warnings.catch_warnings(action="ignore", category=Notice):
        check_before_a_run(recipe, tmp_path)
    decoder = make(recipe, "tokenizer/decoder", tmp_path)
    assert read_manifest(decoder).hash == read_manifest(str(tmp_path / "tokenizer/joint")).hash
    tokenizer = load_tokenizer(decoder)
    assert tokenizer.codebook().equal(weights["quantize.embedding.weight"])
    assert config_of(recipe.tokenizer) == tokenizer.config


@pytest.mark.integration
def test_a_new_transformer_starts_with_the_residual_convolutions_and_stores_them(tmp_path):
    save_file(var_reference.random_weights(), tmp_path / "var.safetensors")
    recipe = recipe_with(tmp_path / "var.safetensors", cell=4)
    tokenizer = load_tokenizer(make(recipe, "tokenizer/joint", tmp_path))
    new_transformer(recipe.model, tokenizer).save_pretrained(tmp_path / "transformer")
    filters = load_transformer(str(tmp_path / "transformer")).visual.filters
    assert filters.weight.equal(tokenizer.quantizer.filters_LF)


@pytest.mark.integration
def test_tokenflow_is_used_as_a_file_and_as_an_imported_folder(tmp_path):
    torch.save({"model": random_weights(SMALL_SIGLIP)}, tmp_path / "tokenflow.pt")
    first = make(recipe_with(tmp_path / "tokenflow.pt", cell=14), "tokenizer/joint", tmp_path / "first")
    second = make(recipe_with(f"{first}/model", cell=14), "tokenizer/joint", tmp_path / "second")
    assert read_manifest(first).hash == read_manifest(second).hash


@pytest.mark.integration
def test_it_is_measured_on_the_curated_images_however_few(tmp_path):
    recipe = recipe_with("builtin", schedule=(1, 2, 3, 4, 6, 8))
    publish_captioned(tmp_path / "t2i/captioned", {"only": range(1)})
    folder, asset = (
        make(recipe, "evaluation/tokenizer", tmp_path),
        of_tokenizer(recipe)["evaluation/tokenizer"],
    )
    manifest, (check,) = read_manifest(folder), asset.checks
    assert manifest.metadata.keys() == {"joint", "decoder"}
    for floor, passed in ((20, True), (60, False)):
        other = recipe_with(
            "builtin", 8, (1, 2, 3, 4, 6, 8), tokenizer={"pretrained": "builtin", "min_psnr": floor}
        )
        assert check.run(Published(folder, manifest, {}, asset.settings(other, None))).passed == passed
        assert asset.fingerprint(other, None, {}) == asset.fingerprint(recipe, None, {})


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"cell": 16}, "levels.only.cell: 16 pixels, but the tokenizer has a stride of 8"),
        ({"schedule": (1, 4, 2)}, "levels.only: .* grids must grow"),
        ({"tokenizer_evaluation": {"levels": ["unused"]}}, "levels.unused.cell: 3 pixels"),
        ({"tokens": {"self_correction": {"top_k": 257}}}, "top_k: larger than the codebook of 256"),
        ({"tokenizer": {"pretrained": "./nowhere"}}, "tokenizer.pretrained: ./nowhere: no such folder"),
        ({"tokenizer": {"pretrained": "vae.pth"}}, "tokenizer.pretrained: vae.pth: no such file"),
        ({"tokenizer": {"pretrained": "builtin/transformer"}}, "nor one of VAR or Switti; its modules: "),
    ],
)
def test_what_does_not_fit_is_refused_in_one_line(changes, message):
    with pytest.raises(UserError, match=message) as error:
        check_tokenizer(recipe_with("builtin", **changes))
    assert "\n" not in str(error.value)


def test_a_preset_is_checked_too():
    with pytest.raises(UserError, match=r"levels\.small\.cell: 16 pixels"):
        check_tokenizer(read_recipe(ALL_FAMILIES, ["levels.small.cell=16"]))


def test_a_codebook_beyond_16_bits_is_refused(tmp_path):
    save_file(var_reference.random_weights(codes=2**16 + 1, width=1), tmp_path / "large.safetensors")
    with (
        warnings.catch_warnings(action="ignore"),
        pytest.raises(UserError, match="65,537 codes, but tokens are stored in 16 bits"),
    ):
        check_tokenizer(recipe_with(tmp_path / "large.safetensors", cell=4))


@pytest.mark.parametrize(
    ("file", "size", "message"),
    [
        ("decoder/model.safetensors", 1000, "model.safetensors is incomplete or damaged"),
        ("joint/config.json", 100, "tokenizer.pretrained: "),
        ("decoder/config.json", None, "has no decoder/"),
        ("semantic/config.json", None, r"has no semantic/\. .*tokenizer\.semantic\.pretrained"),
    ],
)
def test_half_an_export_is_refused(export, file, size, message, tmp_path):
    data = (export / file).read_bytes()
    (export / file).unlink()
    if size:
        (export / file).write_bytes(data[:size])
    with pytest.raises(UserError, match=message):
        check_before_a_run(recipe_with(export, curation={"t2i": {"embedding": {}}}), tmp_path)


def test_a_repository_with_only_a_tokenizer_is_not_taken_for_an_encoder(repository, tmp_path):
    shutil.copytree(BUILTIN / "joint", repository, dirs_exist_ok=True)
    check_before_a_run(recipe_with("owner/name"), tmp_path)
    with pytest.raises(UserError, match=r"no semantic encoder.* Set tokenizer\.semantic\.pretrained"):
        check_before_a_run(recipe_with("owner/name", curation={"t2i": {"embedding": {}}}), tmp_path)


@pytest.mark.integration
def test_a_decoder_of_other_codes_is_refused(export, tmp_path):
    weights = {name: one.clone() for name, one in load_file(export / "decoder/model.safetensors").items()}
    weights["quantizer.pixel_VP"] += 1
    save_file(weights, export / "decoder/model.safetensors")
    with pytest.raises(UserError, match="joint/ and decoder/ have different codebooks"):
        make(recipe_with(export), "tokenizer/decoder", tmp_path)


def test_other_scales_than_those_of_var_get_a_warning(tmp_path):
    save_file(var_reference.random_weights(), tmp_path / "var.safetensors")
    with pytest.warns(Notice, match=r"levels.only: .* Use `schedule: \[1, 2, 3, 4, 5, 6, 8, 10, 13, 16\]`"):
        check_tokenizer(recipe_with(tmp_path / "var.safetensors", cell=4))
    with warnings.catch_warnings(action="error", category=Notice):
        check_tokenizer(recipe_with(tmp_path / "var.safetensors", 4, (1, 2, 3, 4, 5, 6, 8, 10, 13, 16)))
