"""The tokenizer's job: each stage learns, resumes to the same bytes, and two workers do what one does."""

from __future__ import annotations

import math
from functools import partial
from multiprocessing import active_children
from pathlib import Path
from typing import Any

import pytest
import torch
from damage import cut_newest_checkpoint
from PIL import Image
from support import KillAt, KilledError
from tiny_encoders import publish_encoder

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Manifest, Output, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.training.reporting.publish import UNIT
from nextscale.jobs.tokenize.tokenizer import dataset, faces
from nextscale.jobs.tokenize.tokenizer.evaluate import code_uses
from nextscale.jobs.tokenize.tokenizer.settings import FaceSettings, TokenizerSettings
from nextscale.jobs.tokenize.tokenizer.train import run
from nextscale.model.levels import Level
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig

Spec = JobSpec[TokenizerSettings]


def contents(spec: Spec, manifest: Manifest) -> dict[str, bytes]:
    return {f.path: (Path(spec.output) / f.path).read_bytes() for f in manifest.files}


def rows_of(spec: Spec) -> list[dict[str, float]]:
    return list(read_table(f"{spec.output}/data/metrics.parquet").to_pylist())


@pytest.fixture(scope="module")
def pixel(spec_in: Any, tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """A short training of the pixel branch, as an input."""
    spec = spec_in(tmp_path_factory.mktemp("inputs"), "pixel")
    run(spec, SilentReporter())
    return {"tokenizer/pixel": [spec.output]}


@pytest.fixture(scope="module")
def joint(
    spec_in: Any, tmp_path_factory: pytest.TempPathFactory, pixel: dict[str, list[str]]
) -> dict[str, list[str]]:
    """A short training of both branches, as an input."""
    spec = spec_in(tmp_path_factory.mktemp("inputs"), "joint", "joint", inputs=pixel)
    run(spec, SilentReporter())
    return {"tokenizer/joint": [spec.output]}


@pytest.fixture(scope="module")
def few(write_drop: Any) -> str:
    """Eight scenes. A training ends by measuring the half that it held out, one by one."""
    return str(write_drop(range(8)))


@pytest.fixture
def small_spec(make_spec: Any, few: str) -> Any:
    """`make_spec` on four pictures, in two batches."""
    return partial(make_spec, folders=[few], batch_size=2)


@pytest.mark.integration
def test_the_job_publishes_a_tokenizer_that_learnt(make_spec: Any) -> None:
    spec = make_spec("run", steps=30, batch_size=8, learning_rate=2e-3, checkpoint_every=100)
    manifest = run(spec, SilentReporter())
    tokenizer = load_tokenizer(spec.output)
    assert (tokenizer.config.seed, tokenizer.config.codebook_width) == (3, 8)
    figures = manifest.metadata
    assert figures["steps"] == 30
    assert figures["held_out"] == 16
    assert 0 < figures["codebook_use"] <= 1
    assert math.isfinite(figures["psnr"])
    assert figures["last"]["loss"] < 0.95 * figures["first"]["loss"]
    assert manifest.counts.describe() == "40 in = 24 kept + 16 rejected + 0 errored"
    pictures = {p.stem for p in (Path(spec.output) / "pictures").iterdir()}
    assert pictures == {"codes", "loss", "reconstructions"}


@pytest.mark.integration
def test_joint_training_starts_where_the_pixel_branch_stopped(
    small_spec: Any, pixel: dict[str, list[str]]
) -> None:
    losses = {"perceptual": 0, "l1": 0.3, "margin": 0.3}
    warm = small_spec("warm", "joint", inputs=pixel, steps=1, learning_rate=1e-9, losses=losses)
    run(warm, SilentReporter())
    ours, theirs = load_tokenizer(warm.output), load_tokenizer(pixel["tokenizer/pixel"][0])
    for part in ("pixel_encoder", "pixel_decoder"):
        for name, value in getattr(theirs, part).state_dict().items():
            assert torch.allclose(getattr(ours, part).state_dict()[name], value, atol=1e-6), name
    assert {"loss/semantic", "loss/reconstruction", "loss/l1", "loss/margin"} <= rows_of(warm)[0].keys()


@pytest.mark.integration
def test_a_teacher_of_another_size_needs_no_other_pixel_training(small_spec, pixel, tmp_path):
    teacher, _ = publish_encoder(tmp_path / "teacher", "dinov2")
    spec = small_spec("taught", "joint", inputs=pixel, steps=1, learning_rate=1e-9)
    settings = spec.settings.model_copy(update={"pretrained": str(tmp_path / "teacher")})
    run(spec.model_copy(update={"settings": settings}), SilentReporter())
    branch = load_tokenizer(spec.output).semantic_encoder.core
    torch.testing.assert_close(branch.encoder.state_dict(), teacher.encoder.state_dict())


@pytest.mark.integration
def test_the_decoder_stage_draws_the_same_indices_with_a_larger_decoder(
    make_spec: Any, joint: dict[str, list[str]], drop: str
) -> None:
    spec = make_spec("decoder", "decoder", inputs=joint)
    run(spec, SilentReporter())
    before, after = load_tokenizer(joint["tokenizer/joint"][0]), load_tokenizer(spec.output)
    assert after.config == before.config.enhanced()
    for name, value in before.state_dict().items():
        if not name.startswith("pixel_decoder.") and name != "code_use":
            assert torch.equal(after.state_dict()[name], value), name
    rows = rows_of(spec)
    assert not {"loss/codebook", "loss/l1", "loss/margin"} & rows[0].keys()
    assert rows[-1]["loss/reconstruction"] < rows[0]["loss/reconstruction"]


@pytest.mark.chaos
@pytest.mark.parametrize("stage", ["pixel", "joint", "decoder"])
def test_a_killed_run_ends_at_the_same_bytes(
    make_spec: Any, joint: dict[str, list[str]], pixel: dict[str, list[str]], stage: str
) -> None:
    options = {"inputs": {**pixel, **joint}, "adversarial_start": 3, "ema": 0.5, "steps": 8}
    whole, killed = (make_spec(name, stage, **options) for name in ("whole", "killed"))
    expected = run(whole, SilentReporter())
    assert "loss/discriminator" in rows_of(whole)[3]
    for step in (1, 4, 7):
        with pytest.raises(KilledError):
            run(killed, KillAt(step))
    cut_newest_checkpoint(killed.output)
    assert run(killed, SilentReporter()) == expected
    assert contents(killed, expected) == contents(whole, expected)


@pytest.mark.integration
def test_pictures_that_are_decoded_ahead_train_the_same_tokenizer(
    small_spec: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    cached, ahead = small_spec("cached", steps=4), small_spec("ahead", steps=4)
    expected = run(cached, SilentReporter())
    monkeypatch.setattr(dataset, "CACHE_BYTES", 0)
    with pytest.raises(KilledError):
        run(ahead, KillAt(3))
    assert not active_children()
    assert run(ahead, SilentReporter()) == expected
    assert contents(ahead, expected) == contents(cached, expected)


@pytest.mark.integration
def test_a_killed_training_on_several_levels_ends_at_the_same_bytes(make_spec: Any, write_drop: Any) -> None:
    drop = write_drop(range(12), (64, 64))
    whole, killed = (
        make_spec(name, folders=[drop], level=["test", "larger"]) for name in ("whole", "killed")
    )
    expected = run(whole, SilentReporter())
    with pytest.raises(KilledError):
        run(killed, KillAt(3))
    assert run(killed, SilentReporter()) == expected
    assert contents(killed, expected) == contents(whole, expected)


@pytest.mark.integration
def test_the_discriminator_takes_part_from_its_step_on(small_spec: Any) -> None:
    without, with_it = small_spec("without", steps=4), small_spec("with", steps=4, adversarial_start=2)
    for spec in (without, with_it):
        run(spec, SilentReporter())
    plain, judged = rows_of(without), rows_of(with_it)
    assert [row["loss/adversarial"] is None for row in judged] == [True, True, False, False]
    assert [a["loss"] == b["loss"] for a, b in zip(plain, judged, strict=True)] == [True, True, False, False]


@pytest.mark.integration
def test_the_moving_average_is_published(small_spec: Any) -> None:
    plain, averaged = (small_spec(f"{ema}", ema=ema, steps=3, checkpoint_every=3) for ema in (None, 0.99))
    for spec in (plain, averaged):
        run(spec, SilentReporter())
    last, mean = (load_tokenizer(spec.output).pixel_encoder.project.bias for spec in (plain, averaged))
    assert rows_of(plain) == rows_of(averaged)
    assert not torch.equal(last, mean)
    assert mean.abs().max() < last.abs().max()  # it started at zero and lags behind


@pytest.mark.integration
@pytest.mark.usefixtures("ray_session")
def test_two_workers_train_what_one_does(make_spec: Any, pixel: dict[str, list[str]]) -> None:
    one, two = (
        make_spec(name, "joint", inputs=pixel, steps=3, workers=workers)
        for name, workers in (("one", 1), ("two", 2))
    )
    for spec in (one, two):
        run(spec, SilentReporter())
    for a, b in zip(rows_of(one), rows_of(two), strict=True):
        assert a == pytest.approx(b, rel=1e-3)


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_two_workers_with_a_discriminator_keep_it_the_same(make_spec: Any) -> None:
    spec = make_spec("run", steps=3, workers=2, adversarial_start=0)
    lean = make_spec(
        "lean", steps=3, workers=2, adversarial_start=0, micro_batch=1, gradient_checkpointing=True
    )
    run(spec, SilentReporter())
    assert all(math.isfinite(row["loss/discriminator"]) for row in rows_of(spec))
    run(lean, SilentReporter())
    for a, b in zip(rows_of(spec), rows_of(lean), strict=True):
        assert a == pytest.approx(b, rel=1e-2)


@pytest.mark.chaos
def test_a_run_resumes_with_less_memory(make_spec: Any) -> None:
    whole, first = (make_spec(name, steps=4, ema=0.5) for name in ("whole", "run"))
    run(whole, SilentReporter())
    with pytest.raises(KilledError):
        run(first, KillAt(3))
    run(make_spec("run", steps=4, ema=0.5, micro_batch=3, gradient_checkpointing=True), SilentReporter())
    assert rows_of(first)[:2] == rows_of(whole)[:2]
    assert rows_of(first)[-1] == pytest.approx(rows_of(whole)[-1], rel=1e-3)


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_pictures_with_faces_are_shown_more_often(
    make_spec: Any, write_drop: Any, tmp_path: Path, face: Image.Image
) -> None:
    faces_of_many = {n: face.crop((0, 0, 512 - n, 600 - n)) for n in range(8)}
    drop = write_drop(range(30), pictures=faces_of_many)
    looked_at = JobSpec[FaceSettings](
        asset="tokenizer/faces",
        fingerprint="f",
        inputs={"t2i/captioned": [drop]},
        output=str(tmp_path / "faces"),
        settings=FaceSettings(),
    )
    faces.run(looked_at, SilentReporter())
    inputs = {"tokenizer/faces": [looked_at.output]}
    often = make_spec("often", folders=[drop], inputs=inputs, face_oversampling=9)
    plain = make_spec("plain", folders=[drop])
    manifests = [run(spec, SilentReporter()) for spec in (often, plain)]
    assert manifests[0].counts == manifests[1].counts
    # Steps of an epoch are what a batch makes of the pictures shown, so the order differs at once.
    assert rows_of(often)[0]["loss"] != rows_of(plain)[0]["loss"]


def test_a_level_that_no_picture_reaches_is_noticed_before_any_step(make_spec: Any, write_drop: Any) -> None:
    small = [write_drop(range(8), (20, 31)), write_drop(range(8, 16), (12, 12))]
    with pytest.raises(
        UserError, match=r"levels\.larger: it trains at 64x64 pixels, but no image has more than 20x20"
    ):
        run(make_spec("run", folders=small, level=["test", "larger"]), SilentReporter())


def test_no_pictures_is_one_line(make_spec: Any, write_drop: Any) -> None:
    with pytest.raises(UserError, match="0 curated images are too few"):
        run(make_spec("run", folders=[write_drop(range(0))]), SilentReporter())


def test_a_cell_that_is_not_the_stride_is_one_line(make_spec: Any) -> None:
    with pytest.raises(UserError, match="stride of 8 pixels, but level 'test' has cells of 16"):
        run(make_spec("run", preset="scenes"), SilentReporter())


def test_a_level_too_small_for_the_discriminator_is_refused_before_training(make_spec: Any) -> None:
    spec = make_spec("run", adversarial_start=1)
    settings = spec.settings.model_copy(update={"level": Level(schedule=[1], cell=16)})
    with pytest.raises(UserError, match=r"pixel\.adversarial_start: .* needs 32 pixels .* has only 16"):
        run(spec.model_copy(update={"settings": settings}), SilentReporter())


@pytest.mark.integration
@pytest.mark.parametrize("stage", ["joint", "decoder"])  # the pixel branch continues in both
def test_a_stage_continues_from_another_tokenizer(
    small_spec: Any, joint: dict[str, list[str]], tmp_path: Path, stage: Any
) -> None:
    """Without learning it stays the same, also in codes that its few pictures do not use."""
    (given,) = joint["tokenizer/joint"]
    if stage == "decoder":
        other = small_spec("other", "decoder", inputs=joint, steps=1)
        run(other, SilentReporter())
        given = other.output
    short = {"steps": 4, "checkpoint_every": 4}
    options = {"start_from": given, "learning_rate": 1e-12, **short}
    pixel = small_spec("own-pixel", start_from=joint["tokenizer/joint"][0], learning_rate=1e-12, **short)
    run(pixel, SilentReporter())
    spec = small_spec("own", stage, inputs={**joint, "tokenizer/pixel": [pixel.output]}, **options)
    run(spec, SilentReporter())
    found, wanted = (load_tokenizer(output).state_dict() for output in (spec.output, given))
    for name in found.keys() - {"code_use"}:
        torch.testing.assert_close(found[name], wanted[name], atol=1e-6, rtol=0)
    new = small_spec("new", stage, inputs={**joint, "tokenizer/pixel": [pixel.output]}, **short)
    run(new, SilentReporter())
    control = load_tokenizer(new.output).state_dict()
    assert any((control[name] - wanted[name]).abs().max() > 1e-3 for name in found.keys() - {"code_use"})


def test_a_start_that_does_not_fit_is_one_line_before_anything_starts(make_spec: Any, tmp_path: Path) -> None:
    ImageTokenizer(TokenizerConfig.preset("scenes")).save_pretrained(tmp_path / "scenes")
    with pytest.raises(UserError, match=r"of its weights do not fit the preset, such as "):
        run(make_spec("run", start_from=str(tmp_path / "scenes"), workers=2), SilentReporter())
    with pytest.raises(UserError, match=r"no-such-folder: there is no such model"):
        run(make_spec("run", start_from=str(tmp_path / "no-such-folder"), workers=2), SilentReporter())


def test_an_unknown_preset_is_one_line(make_spec: Any) -> None:
    with pytest.raises(UserError, match="unknown tokenizer preset 'huge'"):
        run(make_spec("run", preset="huge"), SilentReporter())


@pytest.mark.integration
def test_a_loss_that_is_not_finite_stops_with_its_step(make_spec: Any) -> None:
    with pytest.raises(UserError, match="not finite at step"):
        run(make_spec("run", learning_rate=1e30, warmup_steps=0), SilentReporter())


@pytest.mark.integration
def test_an_unfinished_run_has_no_receipt(make_spec: Any) -> None:
    spec = make_spec("run")
    with pytest.raises(KilledError):
        run(spec, KillAt(3))
    assert UNIT not in Output(spec.output).receipts()


def test_code_uses_counts_every_code_once() -> None:
    bars = code_uses(torch.tensor([0, 0, 1, 3, 4, 15, 16, 64, 256, 10_000]))
    assert list(bars.values()) == [2, 2, 2, 1, 1, 2]
