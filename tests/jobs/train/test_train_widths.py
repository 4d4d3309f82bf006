"""The weights for images learn alike at every width, and models from before that scaling stay as they are."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.jobs.train.test_train_lora import trained

from bench.nextflow.widths import TRAININGS, WIDTHS, build_model, measure_training
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models import load
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.train.run import run
from nextscale.jobs.train.start import export
from nextscale.model.transformer.config import TransformerConfig

EVERY_INPUT = (("position", "neighbours", "source", "prompt"), 4)
ALIGNMENT = TRAININGS["alignment on a GPU"]


def compare_updates(training, is_scaled, wide):
    """Return how many times larger each layer's third update is in the wide model than in the narrowest."""
    small, large = (
        measure_training(build_model(width, is_scaled, *EVERY_INPUT), training, [3])[3]["updates"]
        for width in (WIDTHS[0], wide)
    )
    return {name: large[name] / small[name] for name in small}


@pytest.mark.parametrize("training", TRAININGS)
def test_no_update_grows_with_the_width(training):
    ratios = compare_updates(TRAININGS[training], True, 1536)
    assert len(ratios) == 15
    assert not {name: ratio for name, ratio in ratios.items() if not 0.4 < ratio < 1.6}


def test_without_the_scaling_the_updates_grow_with_the_width():
    ratios = compare_updates(ALIGNMENT, False, 1536)
    assert min(ratios[name] for name in ("visual.scale_count", "visual.connect", "visual_head")) > 1.6


@pytest.mark.parametrize(
    ("width", "is_scaled"), [*((one, True) for one in WIDTHS), (WIDTHS[0], False), (WIDTHS[1], False)]
)
def test_no_constant_drowns_the_codes(width, is_scaled):
    shared = measure_training(build_model(width, is_scaled), ALIGNMENT, [10])[10]["shared"]
    assert (shared < 3) == is_scaled


@pytest.mark.parametrize("is_scaled", [False, True])
def test_a_stored_config_keeps_its_scaling(tmp_path, is_scaled):
    build_model(64, is_scaled).config.save(tmp_path)
    written = (tmp_path / "config.json").read_text()
    assert ("width_scaled" in written, '"format": 2' in written) == (is_scaled, is_scaled)
    assert TransformerConfig.load(tmp_path).width_scaled == is_scaled


def model_bytes(output):
    return Path(output, "model/model.safetensors").read_bytes()


def build_unscaled_models(patch):
    original = load.transformer_config
    patch.setattr(load, "transformer_config", lambda *given: replace(original(*given), width_scaled=False))


def test_an_unscaled_training_resumes_and_exports_unscaled(make_spec, monkeypatch):
    with monkeypatch.context() as patch:
        build_unscaled_models(patch)
        whole, killed = trained(make_spec("whole")), trained(make_spec("killed"), kill_at=3)
    new = trained(make_spec("new"))
    assert model_bytes(new.output) != model_bytes(whole.output)
    for spec, is_scaled in ((whole, False), (new, True)):
        for steps in ([4], [4, 6]):
            assert load_transformer(export(spec, steps)).config.width_scaled == is_scaled
    assert model_bytes(trained(killed).output) == model_bytes(whole.output)
    assert not load_transformer(killed.output).config.width_scaled


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_a_longer_training_goes_on_from_an_unscaled_one_unless_it_is_rebuilt(
    make_spec, monkeypatch, is_rebuilt
):
    with monkeypatch.context() as patch:
        build_unscaled_models(patch)
        run(
            short := make_spec("runs", steps=4, decay=0).model_copy(update={"version": "3"}), SilentReporter()
        )
    versions = {
        "version": "4",
        "earlier_versions": () if is_rebuilt else ("3",),
        "output": f"{short.output}-2",
    }
    run(longer := make_spec("runs", decay=0).model_copy(update=versions), SilentReporter())
    assert load_transformer(longer.output).config.width_scaled == is_rebuilt
