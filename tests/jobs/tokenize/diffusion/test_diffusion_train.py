"""The two trainings: exact resumption, their data, and that the codes come to matter."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file
from tests.jobs.support import KillAt, KilledError, curated_scene
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.document import format_id
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.world import sample_scene
from nextscale.jobs.tokenize.diffusion import assess
from nextscale.jobs.tokenize.diffusion.settings import DiffusionEvaluationSettings
from nextscale.jobs.tokenize.diffusion.train import run
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerEvaluation
from nextscale.model.diffusion.decoder import DiffusionDecoder
from nextscale.model.diffusion.settings import Denoising, Refinement, Unet
from nextscale.model.levels import Level

pytestmark = pytest.mark.integration

QUIET = SilentReporter()


def weights(spec: JobSpec[Any]) -> dict[str, Tensor]:
    run(spec, QUIET)
    return load_file(f"{spec.output}/model/model.safetensors")


def distance(one: dict[str, Tensor], other: dict[str, Tensor]) -> float:
    """The mean difference: Adam makes a whole step of a gradient that is nothing but rounding."""
    return float(torch.cat([(one[name] - other[name]).flatten() for name in one]).abs().mean())


@pytest.mark.parametrize(
    "kind", ["small", *(pytest.param(one, marks=pytest.mark.chaos) for one in ("unet", "flux"))]
)
def test_a_killed_training_ends_with_the_same_bytes(make_spec: Any, kind: str) -> None:
    whole, killed = run(make_spec("whole", kind), QUIET), make_spec("killed", kind)
    with pytest.raises(KilledError):
        run(killed, KillAt(3))
    assert run(killed, KillAt(1)).files == whole.files


def test_how_much_is_in_memory_changes_only_the_rounding(make_spec: Any) -> None:
    usual = weights(make_spec("usual", steps=2, batch_size=3))
    frugal = weights(
        make_spec("frugal", steps=2, batch_size=3, pictures_at_once=2, gradient_checkpointing=True)
    )
    assert distance(usual, frugal) < 0.02 * distance(
        usual, weights(make_spec("other", steps=2, batch_size=2))
    )


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("kind", ["small", "flux"])
def test_two_workers_learn_what_one_does(make_spec: Any, kind: str) -> None:
    one = weights(make_spec("one", kind, batch_size=4))
    two = weights(make_spec("two", kind, batch_size=4, workers=2, pictures_at_once=1))
    assert distance(one, two) < 0.02 * distance(one, weights(make_spec("other", kind, batch_size=2)))


def test_upsampling_starts_from_the_base_training(make_spec: Any) -> None:
    base = make_spec("base", "flux", steps=2)
    before, after = weights(base), weights(make_spec("up", "flux", base.output, steps=1, learning_rate=1e-9))
    assert distance(before, after) < 1e-8
    assert {name.split(".")[0] for name in after.keys() - before.keys()} == {"expand"}
    assert not [name for name in before if "base_layer" in name or ".t5." in name]


def test_every_picture_is_learnt_or_has_a_reason(make_spec: Any) -> None:
    def counts(name: str, **settings: Any) -> dict[str, int]:
        found = run(make_spec(name, steps=1, **settings), QUIET).counts
        assert found.total == 24
        return {"kept": found.kept, **found.rejected}

    by_id = sorted(range(24), key=lambda place: curated_scene(place)[0].sample_id)
    first, second, *_ = by_id[12:]  # not held out
    named = [f"scenes#{first}", f"scenes#{second}"]
    assert counts("a", data="synthetic", synthetic=named) == {"kept": 2, "real": 10, "held_out": 12}
    assert counts("b", data="real", synthetic=named) == {"kept": 10, "synthetic": 2, "held_out": 12}
    assert counts("c", data="real", synthetic=["scene"]) == {"kept": 12, "held_out": 12}
    forgotten = [format_id(curated_scene(first)[0].sample_id)]
    assert counts("d", forgotten=forgotten) == {"kept": 11, "forgotten": 1, "held_out": 12}


def test_without_pictures_or_a_backbone_it_says_so(make_spec: Any, tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"no images to train on.*too_small"):
        run(make_spec("large", level=Level(schedule=[1, 5], cell=16)), QUIET)
    with pytest.raises(UserError, match=r"diffusion.backbone: .* no readable model_index.json"):
        run(make_spec("none", backbone=Unet(pretrained=str(tmp_path / "none"))), QUIET)


def test_after_training_shuffled_codes_change_the_picture(make_spec: Any) -> None:
    spec = make_spec("learnt", "flux", steps=8, learning_rate=1e-2)
    run(spec, QUIET)
    tokenizer, (schedule,) = (
        load_tokenizer(spec.inputs["tokenizer/joint"][0]),
        spec.settings.level.schedules(),
    )
    codes = tokenizer.encode(to_tensor([draw(sample_scene(9, 0), 32)]), schedule)
    assert not torch.equal(codes, codes.flip(1))

    def change(decoder: DiffusionDecoder) -> float:
        features = (tokenizer.code_features(one, schedule) for one in (codes, codes.flip(1)))
        one, other = (decoder.draw(given, schedule, "a", 0, Denoising(steps=2)) for given in features)
        return float((one - other).abs().max())

    trained = DiffusionDecoder.load(spec.output, spec.settings.backbone, folders=OUTPUTS)
    assert change(DiffusionDecoder(spec.settings.backbone, trained.config)) == 0
    assert change(trained) > 0.01


def test_the_evaluation_measures_each_decoder_at_its_size(make_spec: Any, tmp_path: Path) -> None:
    base = make_spec("base", steps=1)
    upsampling = make_spec("up", base=base.output, steps=1)
    trained = {run(spec, QUIET).asset: [spec.output] for spec in (base, upsampling)}
    settings = DiffusionEvaluationSettings(
        refinement=Refinement(backbone=base.settings.backbone, sampling=Denoising(steps=1)),
        level=base.settings.level,
        evaluation=TokenizerEvaluation(pictures=2),
        forgotten=[format_id(min(curated_scene(place)[0].sample_id for place in range(24)))],
    )
    inputs = {**base.inputs, **trained, "tokenizer/decoder": base.inputs["tokenizer/joint"]}
    spec = JobSpec[DiffusionEvaluationSettings](
        asset="evaluation/diffusion",
        fingerprint="f",
        seed=0,
        inputs=inputs,
        output=str(tmp_path / "evaluation"),
        settings=settings,
    )
    made = assess.run(spec, QUIET)
    assert (made.counts.kept, made.counts.rejected) == (2, {"forgotten": 1, "beyond_limit": 9})
    assert made.metadata.keys() == {"vq-x1", "diffusion-x1", "vq-x2", "diffusion-x2"}
    assert len({figures["psnr"] for figures in made.metadata.values()}) == 4
    (tmp_path / "evaluation/units/vq-x2.json").unlink()
    (tmp_path / "evaluation/manifest.parquet").unlink()
    assert assess.run(spec, QUIET).files == made.files
