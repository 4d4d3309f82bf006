"""A tokenizer with some of its three trainings, and with sizes from the recipe."""

from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from nextscale.assets.checks import Published
from nextscale.assets.graph import job_assets
from nextscale.assets.planner.grouping import grouped
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.plan.preflight.tokenizer_checks import check_tokenizer
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of

SIZES = {"codebook_size": 50, "pixel_width": 4, "stem": 4, "multipliers": [1, 2], "decoder_blocks": 0}
STEPS = {"steps": 1}


def recipe_with(sizes=SIZES, curation=None, **stages):
    tokenizer = {"preset": "tiny", "sizes": sizes, "level": "only", "batch_size": 2, "workers": 1}
    return Recipe.model_validate(
        {
            "name": "pixels",
            "sources": {"t2i": {"kind": "scenes", "count": 8}},
            "curation": curation or {},
            "levels": {"only": {"schedule": [1, 2], "cell": 8}},
            "tokenizer": tokenizer | {"losses": {"perceptual": 0}, "pixel": STEPS} | stages,
            "model": {"preset": "tiny"},
            "stages": {
                "first": {"level": "only", "steps": 1, "learning_rate": 1e-3, "packing": {"max_tokens": 128}}
            },
        }
    )


def make_tokenizer(recipe, drop, folder):
    """Run the jobs of the tokenizer; return their specs by key."""
    folders, specs = {"t2i/captioned": drop}, {}
    for asset in grouped(job_assets(recipe))["train_tokenizer"]:
        folders[asset.key] = str(folder / asset.key)
        specs[asset.key] = JobSpec(
            asset=asset.key,
            fingerprint="f",
            inputs={key: [folders[key]] for key in asset.inputs},
            output=folders[asset.key],
            settings=asset.settings(recipe, None),
        )
        load_job(asset.job)(specs[asset.key], SilentReporter())
    return specs


def with_dictionary(schedule=(1, 2), probability=0, **tokenizer):
    sizes = {"codebook_size": 64, "pixel_width": 64, "encoder_channels": 8, "decoder_channels": 8}
    sizes |= {"stem": 4, "multipliers": [1, 2]}
    options = {"preset": "scenes", "codebook_fit": "dictionary"} | tokenizer
    recipe = recipe_with(sizes, **options).model_dump(exclude_unset=True)
    recipe["levels"]["only"]["schedule"] = list(schedule)
    return Recipe.model_validate(recipe | {"tokens": {"self_correction": {"probability": probability}}})


@pytest.mark.integration
@pytest.mark.parametrize(("fit", "is_exact"), [("dictionary", True), ("damped", False)])
def test_a_dictionary_gives_a_tile_one_code_whatever_is_beside_it(write_drop, tmp_path, fit, is_exact):
    rng = np.random.default_rng(0)
    tiles, chosen = rng.integers(256, size=(12, 8, 8, 3), dtype=np.uint8), rng.integers(12, size=(60, 4))
    images = [
        Image.fromarray(np.vstack([np.hstack(tiles[one[:2]]), np.hstack(tiles[one[2:]])])) for one in chosen
    ]
    recipe = with_dictionary(codebook_fit=fit)
    check_tokenizer(recipe)
    specs = make_tokenizer(recipe, write_drop(range(40), (16, 16), dict(enumerate(images))), tmp_path)
    tokenizer, (schedule,) = (
        load_tokenizer(specs["tokenizer/joint"].output),
        recipe.levels["only"].schedules(),
    )
    unseen = to_tensor(images[40:])
    codes = tokenizer.encode(unseen, schedule)
    assert (len(codes[:, 0].unique()) == 1) == is_exact
    assert ((tokenizer.decode(codes, schedule) - unseen).abs().max() < 0.05) == is_exact


@pytest.mark.parametrize(
    ("options", "where"),
    [
        ({"preset": "tiny"}, "preset scenes or photo"),
        ({"joint": STEPS}, "no semantic branch"),
        ({"schedule": [1, 2, 2]}, "levels.only.schedule"),
        ({"probability": 1}, "self_correction.probability"),
    ],
)
def test_what_a_dictionary_cannot_do_is_refused(options, where):
    with pytest.raises(UserError, match=where):
        check_tokenizer(with_dictionary(**options))


@pytest.mark.integration
@pytest.mark.parametrize("decoder", [None, STEPS])
def test_a_training_that_is_left_out_is_a_copy_of_the_one_before(write_drop, tmp_path, decoder):
    recipe = recipe_with(decoder=decoder)
    check_tokenizer(recipe)
    specs = make_tokenizer(recipe, write_drop(range(12)), tmp_path)
    pixel, joint, last = (
        Path(specs[f"tokenizer/{stage}"].output, "model/model.safetensors").read_bytes()
        for stage in ("pixel", "joint", "decoder")
    )
    assert pixel == joint
    assert (last == joint) == (decoder is None)
    for part in ("joint", "decoder"):
        config = load_tokenizer(specs[f"tokenizer/{part}"].output).config
        assert config == config_of(recipe.tokenizer, part)
        assert (config.codebook_size, config.codebook_width, config.stride) == (50, 4, 8)

    spec = specs["evaluation/tokenizer"]
    manifest = read_manifest(spec.output)
    assert set(manifest.metadata) == set(recipe.tokenizer.trainings)
    (asset,) = (one for one in job_assets(recipe) if one.key == spec.asset)
    published = Published(spec.output, manifest, spec.inputs, spec.settings)
    assert [check.run(published).passed for check in asset.checks] == [True] * bool(decoder)


@pytest.mark.parametrize(
    ("more", "is_trained"),
    [({}, False), ({"joint": STEPS}, True), ({"curation": {"t2i": {"embedding": {}}}}, True)],
)
def test_a_semantic_encoder_is_trained_only_for_those_that_need_it(more, is_trained):
    assert ("tokenizer/semantic" in {asset.key for asset in job_assets(recipe_with(**more))}) == is_trained


@pytest.mark.parametrize(
    ("sizes", "stages", "where"),
    [
        ({"encoder_channels": 7}, {}, "sizes.encoder_channels"),
        ({"decoder_channels": 12, "norm_groups": 8}, {}, "sizes.decoder_channels"),
        ({"pixel_width": 193}, {}, "sizes.pixel_width"),
        ({"stem": 2}, {}, "levels.only.cell"),
        ({"codebook_size": 49}, {}, "top_k"),
        ({}, {"joint": STEPS}, "patches of 16"),
    ],
)
def test_sizes_that_cannot_work_are_refused_before_any_training(sizes, stages, where):
    with pytest.raises(UserError, match=where):
        check_tokenizer(recipe_with(SIZES | sizes, **stages))
