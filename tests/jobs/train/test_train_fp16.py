"""On a GPU without bf16, a training computes in fp16 with a dynamic loss scale."""

from __future__ import annotations

import math
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from documents import CONFIG, make_model
from tests.jobs.support import NARROW_MODEL
from tests.jobs.train.conftest import run_two, write_packs
from tests.jobs.train.test_train_precision import DOCUMENTS, PHOTOS, attended, held_out_losses, step_once  # noqa: F401
from tests.model.pretend_gpu import CUDA, pretend_gpu

from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.training import precision as loss_scale
from nextscale.jobs.common.training.checkpoints.reading import best_step, read_checkpoint
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.precision import INITIAL_SCALE, LossScale, read_loss_scale
from nextscale.jobs.common.training.process_group import ALONE, World
from nextscale.jobs.common.training.reporting.publish import METRICS, to_rows
from nextscale.jobs.train import run
from nextscale.jobs.train.start import export
from nextscale.jobs.train.trainer import StageTrainer
from nextscale.model.transformer.loss import OutputHead, weighted_loss
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import pack

FP16, FP32 = torch.float16, torch.float32
T4, A100 = (7, 5), (8, 0)


def head_gradients(dtype, positions, rows, size, scale=1024):
    """The gradients of a mean cross-entropy over hidden states that share an offset of `size`."""
    torch.manual_seed(0)
    head, hidden = OutputHead(8, rows), (torch.randn(positions, 8) + size).half().to(dtype).requires_grad_()
    head.weight.data = (head.weight.data / 100).half().to(dtype)
    report = weighted_loss(hidden, torch.zeros(positions, dtype=torch.int64), torch.ones(positions), [head])
    (report.loss_sum * scale / positions).backward()
    return hidden.grad.float(), head.weight.grad.float()


def test_the_fused_loss_does_not_overflow_where_only_the_unnormalised_sum_would():
    rounded, exact = (head_gradients(dtype, 8192, 16, size=20) for dtype in (FP16, FP32))
    assert exact[1].abs().max() * 8192 / 1024 > torch.finfo(FP16).max
    for found, wanted in zip(rounded, exact, strict=True):
        assert (found - wanted).norm() < 0.01 * wanted.norm()


def test_the_fused_loss_keeps_the_small_probabilities_of_a_large_vocabulary():
    rounded, exact = (head_gradients(dtype, 1, 2**18, size=1, scale=2**13)[1][1:] for dtype in (FP16, FP32))
    assert (rounded - exact).norm() < 1e-3 * exact.norm()  # Rounding the probabilities would give 5e-3.


def test_the_fused_loss_overflows_at_too_high_a_scale_so_that_the_scaler_notices():
    assert not head_gradients(FP16, 64, 16, size=20, scale=2**16)[1].isfinite().all()


def test_the_layers_and_muon_multiply_in_fp16_and_the_state_stays_in_fp32(attended):  # noqa: F811
    products, reports, tensors = step_once(make_model(**PHOTOS).train(), FP16)
    assert attended == {FP16}
    feed_forward, gram = (CONFIG.hidden, CONFIG.intermediate), (CONFIG.hidden, CONFIG.hidden)
    assert {feed_forward, gram} <= products[FP16] - products[FP32]  # A CPU multiplies the heads in fp32.
    assert {one.dtype for one in tensors.values()} == {FP32}
    assert reports[1].loss_sum < reports[0].loss_sum


@pytest.mark.integration
def test_a_training_in_fp16_reaches_the_held_out_loss_of_fp32(attended):  # noqa: F811
    untrained, rounded = held_out_losses(FP16)
    assert attended == {FP16}
    exact = held_out_losses(FP32)[1]
    assert rounded < 0.4 * untrained
    assert rounded != exact
    assert rounded == pytest.approx(exact, rel=0.01)


class KilledError(Exception):
    """The end of a process."""


class Training:
    """A stage on a pretend GPU, in which the gradient or the loss of chosen steps overflows in fp16."""

    def __init__(self, spec, capability=T4, overflows=(), forward=False, held_out=False):
        self.held_out = held_out
        self.spec, self.capability, self.overflows, self.forward = spec, capability, overflows, forward
        self.lines, self.dtypes, self.step = [], set(), 0

    def run(self, kill_at=None):
        def tell(done, *_):
            if done == kill_at:
                raise KilledError

        def note_step(trainer, step, *others, do_step=StageTrainer.step):
            self.step = step + 1
            return do_step(trainer, step, *others)

        with (
            pretend_gpu(capability=self.capability),
            pytest.MonkeyPatch.context() as patch,
            torch.nn.modules.module.register_module_forward_hook(self._plant),
        ):
            patch.setattr(StageTrainer, "step", note_step)
            patch.setattr(
                "nextscale.jobs.train.trainer.load_ahead", lambda load, items, _: (load(one) for one in items)
            )
            # Joined packs round differently, and the first step after a restart does not join them.
            world = World(0, 1, CUDA, tell, self.lines.append, saves_memory=True)
            return run.train(world, task_of(self.spec))

    def _plant(self, module, _inputs, result):
        """Make values that fp32 holds and fp16 does not, without changing the result in fp32."""
        if not isinstance(module, torch.nn.RMSNorm):
            return None
        self.dtypes.add(result.dtype)
        if self.step not in self.overflows or result.requires_grad == self.held_out:
            return None
        if self.forward:
            return result * 2**20 / 2**20
        result.register_hook(lambda gradient: gradient * 2**15 * 2**15 / 2**15 / 2**15)
        return None

    @property
    def rows(self):
        return to_rows(read_table(f"{self.spec.output}/{METRICS}"))

    @property
    def weights(self):
        return Path(self.spec.output, "model/model.safetensors").read_bytes()


@pytest.fixture
def stage(make_spec):
    """Muon trains without DeepSpeed, which the pretend GPU cannot run."""
    return lambda name, **settings: make_spec(name, **{"optimizer": "muon", "packs_per_step": 1} | settings)


def test_overflows_skip_their_steps_and_halve_the_scale_and_are_no_divergence(stage):
    """In fp32, three such steps in a row are divergence."""
    training = Training(stage("run", steps=6, keep_every=1), overflows=(2, 3, 4))
    assert training.run() is None
    assert training.dtypes == {FP16}
    assert [row["gradient_scale"] / INITIAL_SCALE for row in training.rows] == [1, 1, 0.5, 0.25, 0.125, 0.125]
    assert [row["step"] for row in training.rows if "overflow" in row] == [2, 3, 4]
    assert (
        "step 2 is skipped: its gradient overflowed float16, so the loss scale is halved" in training.lines[1]
    )
    first, skipped, recovered = (read_checkpoint(training.spec.output, n).tensors for n in (1, 4, 5))
    assert torch.equal(first["visual_head.weight"], skipped["visual_head.weight"])
    assert not torch.equal(first["visual_head.weight"], recovered["visual_head.weight"])
    assert (
        NextScaleTransformer.from_pretrained(f"{training.spec.output}/model").lm_head.weight.isfinite().all()
    )


def test_an_overflow_of_the_activations_keeps_the_scale_and_stops_the_run_if_it_recurs(stage):
    rare = Training(stage("rare", steps=5), overflows=(2, 4), forward=True)
    assert rare.run() is None
    assert [(row["gradient_scale"], "overflow" in row) for row in rare.rows] == [
        (INITIAL_SCALE, n in (2, 4)) for n in range(1, 6)
    ]
    error = Training(stage("often", steps=9), overflows=(1, 3, 5), forward=True).run()
    assert error.what == "the model's activations overflow float16, at step 5"


def test_a_held_out_loss_that_overflows_is_left_out_and_cannot_be_the_best(stage, tmp_path):
    spec = stage("run", steps=4)
    spec.inputs["packs/first"] = [write_packs(tmp_path / "packs", [2], held_out=1)]
    training = Training(spec, overflows=(0, 2), forward=True, held_out=True)
    assert training.run() is None
    assert [row["step"] for row in training.rows if "loss/held_out" in row] == [best_step(spec.output)] == [4]
    assert sum("held-out documents overflows float16" in line for line in training.lines) == 2


def test_a_killed_training_keeps_its_scale_and_ends_with_the_same_weights(stage, monkeypatch):
    monkeypatch.setattr("nextscale.jobs.common.training.precision.GROWTH_INTERVAL", 3)
    whole, killed = (Training(stage(name, steps=5), overflows=(1,)) for name in ("whole", "killed"))
    whole.run()
    with pytest.raises(KilledError):
        killed.run(kill_at=3)
    assert read_loss_scale(read_checkpoint(killed.spec.output, 2).tensors) == LossScale(INITIAL_SCALE / 2, 1)
    killed.run()
    assert [row["gradient_scale"] / INITIAL_SCALE for row in killed.rows] == [1, 0.5, 0.5, 0.5, 1]
    assert (killed.rows, killed.weights) == (whole.rows, whole.weights)


@pytest.mark.parametrize(
    ("forward", "steps", "symptom"),
    [
        (False, 9, "the gradient overflows float16 even at a loss scale of 1024, at step 5"),
        (False, 5, "the gradient overflowed float16 in 3 of 5 steps, at step 5"),
        (True, 9, "the model's activations overflow float16, at step 5"),
    ],
)
def test_lasting_overflows_stop_the_run_with_the_setting_that_resumes_it_in_fp32(
    stage, monkeypatch, forward, steps, symptom
):
    if "1024" in symptom:
        monkeypatch.setattr(loss_scale, "MIN_SCALE", 1024)  # This saves ten steps.
    error = Training(stage("run", steps=steps), overflows=range(3, 10), forward=forward).run()
    assert error.what == symptom
    assert "--set stages.first.gpu_precision=fp32" in error.fix
    again = Training(stage("run", steps=steps, gpu_precision="fp32"), overflows=range(3, 10), forward=forward)
    assert again.run() is None
    assert again.dtypes == {FP32}
    assert ["gradient_scale" in row for row in again.rows] == [True] * 4 + [False] * (steps - 4)
    assert math.isfinite(again.rows[-1]["gradient_norm"])


@pytest.mark.parametrize(
    ("precision", "capability", "dtype"),
    [("fp32", T4, FP32), ("auto", T4, FP16), ("fp32", A100, torch.bfloat16)],
)
def test_a_training_that_began_in_fp32_does_not_go_on_in_fp16(stage, precision, capability, dtype):
    with pytest.raises(KilledError):
        Training(stage("run", steps=3, gpu_precision=precision)).run(kill_at=3)
    resumed = Training(stage("run", steps=3), capability)
    resumed.run()
    assert resumed.dtypes == {dtype}
    assert any("resumes in float32" in line for line in resumed.lines) == (dtype == FP32)


@pytest.mark.integration
def test_a_single_process_of_deepspeed_updates_alike_with_a_bucket_smaller_than_its_tensors(monkeypatch):
    if not dist.is_initialized():
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    monkeypatch.setattr(
        type(import_deepspeed(ALONE.device).get_accelerator()), "is_fp16_supported", lambda _: True
    )
    found = []
    for bucket in (2**24, 100):
        monkeypatch.setattr("nextscale.jobs.common.training.optimizers.engine.MOST_IN_LONE_BUCKET", bucket)
        engine = start_engine(make_model().train(), ALONE, 1, 0.1, 2, FP16)
        assert 0 < engine.update([pack(DOCUMENTS, CONFIG)] * 2, 100, 1e-2)[1] < math.inf
        found.append(dict(engine.tensors()))
    torch.testing.assert_close(*found, atol=0, rtol=0)


WITH_DEEPSPEED = """
import copy, json, os, sys
import torch
import torch.distributed as dist
from documents import SMALL, image, make_model, text
from nextscale.jobs.common.training.optimizers import engine as engines
from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import pack

rank, folder = int(sys.argv[1]), sys.argv[2]
torch.set_num_threads(1)
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
world, model = World(rank, 2, torch.device("cpu"), print), make_model().train()
# DeepSpeed refuses fp16 on a CPU that only emulates it.
type(import_deepspeed(world.device).get_accelerator()).is_fp16_supported = lambda _: True
engines.GROWTH_INTERVAL = 2
batches = [pack([[text(4 + rank + n), image(SMALL)]], model.config) for n in range(2)]


def start(dtype, zero_stage, optimizer, offload):
    own = copy.deepcopy(model)
    return engines.start_engine(own, world, zero_stage, 0.1, 2, dtype, offload=offload, optimizer=optimizer)


def update(engine, overflows=False):
    # Only one process overflows, and only in its first batch.
    own = [copy.deepcopy(batches[0]), batches[1]]
    own[0].weights_T.mul_(1e6 if overflows and rank else 1)
    norm = engine.update(own, 100.0, 1e-2)[1]
    state = {name: tensor.clone() for name, tensor in engine.tensors()}
    size = sum(float(one.double().square().sum()) for name, one in state.items() if "/" not in name)
    return {"norm": norm, "scale": engine.loss_scale and engine.loss_scale.scale, "size": size}, state


found = []
for options in [(1, "sharded_muon", False), (2, "adamw", False), (2, "adamw", True), (3, "adamw", False)]:
    with engines.original_linear():
        exact = start(torch.float32, *options)
        expected = [update(exact)[0] for _ in range(2)]
        engine = start(torch.float16, *options)
        steps = [update(engine, overflows=step == 1) for step in range(5)]
        resumed = start(torch.float16, *options)
        resumed.restore(steps[2][1], 2)
        found.append([expected, [one for one, _ in steps], [update(resumed)[0] for _ in range(2)]])
batches[1].weights_T[0] = float("inf" if rank else batches[1].weights_T[0])
assert (update(resumed)[0]["norm"], resumed.loss_scale.scale) == (float("inf"), steps[4][0]["scale"])
batches[1].weights_T[0] = 1
resumed.restore(steps[2][1] | {"loss_scale/state": torch.tensor([1.0, 0.0])}, 2)
batches[0].weights_T.mul_(1e4)
assert update(resumed, overflows=True)[0]["norm"] == float("inf")  # DeepSpeed does not raise its own error.
print(json.dumps(found))
"""


@pytest.mark.integration
def test_deepspeed_skips_an_overflow_of_one_process_in_all_and_resumes_with_its_scale(tmp_path):
    found, of_other_process = run_two(WITH_DEEPSPEED, tmp_path)
    assert found == of_other_process
    for exact, steps, resumed in found:
        assert [step["scale"] / INITIAL_SCALE for step in steps] == [1, 0.5, 0.5, 0.5, 1]
        assert (steps[1]["norm"], steps[1]["size"]) == (math.inf, steps[0]["size"])
        for step, expected in zip((steps[0], steps[2]), exact, strict=True):
            assert step["norm"] == pytest.approx(expected["norm"], rel=0.02)
            assert step["size"] == pytest.approx(expected["size"], rel=1e-3)
        assert resumed == steps[3:]


@pytest.mark.integration
@pytest.mark.parametrize(
    "settings",
    [
        {"lora": {"rank": 2}, "trainable": "new"},
        {"trainable": "connector"},
        {"gradient_checkpointing": True, "packs_per_step": 2},
        {"model": NARROW_MODEL.model_copy(update={"experts": 4, "active_experts": 2})},
        {"learning_rate": 0},
    ],
    ids=lambda settings: next(iter(settings)),
)
def test_other_features_resume_in_fp16_and_their_checkpoints_can_be_averaged(stage, settings):
    whole, killed = (
        Training(stage(name, steps=4, **settings), overflows=(2,)) for name in ("whole", "killed")
    )
    assert whole.run() is None
    with pytest.raises(KilledError):
        killed.run(kill_at=3)
    killed.run()
    assert (killed.rows, killed.weights) == (whole.rows, whole.weights)
    assert ["overflow" in row for row in whole.rows] == [False, True, False, False]
    averaged = NextScaleTransformer.from_pretrained(f"{export(whole.spec, [2, 4])}/model")
    assert all(weight.isfinite().all() for weight in averaged.parameters())
