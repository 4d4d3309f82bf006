"""Stages with experts: where they start, what they report, and processes that use different ones."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import torch
from documents import CONFIG, make_model
from pydantic import ValidationError
from support import KillAt, KilledError, commit
from tests.jobs.support import NARROW_MODEL
from tests.jobs.train.conftest import CODES, SCHEDULES, run_two

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.configuration import with_experts_of
from nextscale.jobs.common.models.load import load_transformer, transformer_config
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.common.training.reporting.publish import METRICS, publish_folder
from nextscale.jobs.train.run import train
from nextscale.jobs.train.settings import TrainSettings
from nextscale.jobs.train.start import export, start_stage
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.text_loading import load_text
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

EXPERTS = Model(preset="tiny", experts=4, active_experts=2)


def spec_of(make_spec: Any, **stage: Any) -> JobSpec[TrainSettings]:
    model = EXPERTS.model_copy(update={"sizes": NARROW_MODEL.sizes})
    spec: JobSpec[TrainSettings] = make_spec("run", model=model, **stage)
    return spec


def test_a_dense_recipe_keeps_the_names_of_its_outputs() -> None:
    before = {"preset", "pretrained", "text_tokenizer", "input_features", "context_mode", "read_again"}
    assert as_compared(Model(preset="tiny")).keys() == before
    assert as_compared(EXPERTS).keys() == before | {"experts", "active_experts"}


@pytest.mark.parametrize(
    ("experts", "active", "said"),
    [
        (8, None, "must be set together"),
        (None, 2, "must be set together"),
        (8, 1, "greater than or equal to 2"),
        (4, 4, "a larger multiple"),
        (9, 2, "a larger multiple"),
    ],
)
def test_a_recipe_with_impossible_numbers_is_refused(
    experts: int | None, active: int | None, said: str
) -> None:
    with pytest.raises(ValidationError, match=said):
        Model(preset="tiny", experts=experts, active_experts=active)


def test_widths_that_do_not_fit_and_other_experts_name_the_setting() -> None:
    thirds = Model(preset="tiny", experts=6, active_experts=3)
    with pytest.raises(UserError, match=r"^model\.active_experts: .* intermediate 512 / active_experts 3"):
        transformer_config(thirds, load_text("builtin"), TokenizerConfig.preset("tiny"))
    with pytest.raises(UserError, match=rf"^model\.active_experts: .* intermediate {CONFIG.intermediate} /"):
        with_experts_of(thirds, make_model(), 0)
    model = with_experts_of(EXPERTS, make_model(), 0)
    with pytest.raises(
        UserError, match=r"^model\.experts: the model to start from has 4 experts, of which 2"
    ):
        with_experts_of(thirds, model, 0)
    assert with_experts_of(EXPERTS, model, 1) is with_experts_of(Model(preset="tiny"), model, 1) is model


@pytest.mark.integration
@torch.no_grad()
def test_the_builtin_model_gets_experts_and_keeps_its_logits(make_spec: Any, tmp_path: Path) -> None:
    joint = tmp_path / "joint"
    files = publish_folder(Output(str(joint)), str(find_weights("builtin/joint")))
    tokenizer = commit(joint, "tokenizer/joint", files)
    spec = spec_of(make_spec, start_from="builtin/transformer")
    spec = spec.model_copy(update={"inputs": spec.inputs | {"tokenizer/joint": [tokenizer]}})
    dense, model = load_transformer("builtin/transformer"), start_stage(spec)
    codes = torch.randint(CODES, (SCHEDULES[0].tokens,), generator=torch.Generator().manual_seed(0)).numpy()
    prompt = TextPart(load_text("builtin").encode("a red circle"))
    batch = pack([[prompt, ImagePart(SCHEDULES[0], codes, codes)]], dense.config)
    assert (model.config.experts, model.config.active_experts) == (4, 2)
    torch.testing.assert_close(*(one.logits(one.hidden(batch)) for one in (model, dense)), atol=1e-4, rtol=0)
    torch.testing.assert_close(start_stage(spec).state_dict(), model.state_dict(), atol=0, rtol=0)


@pytest.mark.integration
def test_a_stage_reports_the_loads_and_its_checkpoint_is_its_model(make_spec: Any) -> None:
    spec = spec_of(make_spec, steps=2)
    with alone(lambda *_: None) as world:
        assert train(world, task_of(spec)) is None
    for row in read_table(f"{spec.output}/{METRICS}").to_pylist():
        assert 0 <= row["experts/idlest"] < 1 < row["experts/busiest"] <= 2
    trained, before = load_transformer(f"{spec.output}/model").state_dict(), start_stage(spec).state_dict()
    torch.testing.assert_close(load_transformer(export(spec, [2])).state_dict(), trained, atol=0, rtol=0)
    assert not any(torch.equal(trained[name], before[name]) for name in before if ".mlp." in name)


@pytest.mark.integration
def test_a_killed_stage_with_experts_ends_with_the_same_weights(make_spec: Any, tmp_path: Path) -> None:
    whole = spec_of(make_spec, steps=3, checkpoint_every=1)
    killed = whole.model_copy(update={"output": str(tmp_path / "elsewhere/killed")})
    with pytest.raises(KilledError), alone(lambda done, *_: KillAt(2).figures(done, {})) as world:
        train(world, task_of(killed))
    for spec in (killed, whole):
        with alone(lambda *_: None) as world:
            assert train(world, task_of(spec)) is None
    found = (load_transformer(f"{spec.output}/model").state_dict() for spec in (killed, whole))
    torch.testing.assert_close(*found, atol=0, rtol=0)


APART = """
import json, sys
import torch
import torch.distributed as dist
from documents import CONFIG, make_model
from nextscale.jobs.common.training.optimizers import engine as engines
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.sequence.layout import TextPart, pack


def large_config(*arguments):
    names = ("max_reuse_distance", "max_live_parameters", "param_persistence_threshold")
    config = original_config(*arguments)
    return config | {"zero_optimization": config["zero_optimization"] | {f"stage3_{n}": 0 for n in names}}


# As for a large model, routers are sharded, too, and weights are given back after the forward pass.
original_config, engines.zero_config = engines.zero_config, large_config

rank, folder = int(sys.argv[1]), sys.argv[2]
torch.set_num_threads(1)
dist.init_process_group("gloo", init_method=f"file://{folder}/store", rank=rank, world_size=2)
# Two for each process, of a word of its own.
packs = [pack([[TextPart([1 + n % 2] * (5 + n))]], CONFIG, 12) for n in range(4)]
total = float(sum(batch.weights_T.sum() for batch in packs))


def learn(zero_stage, checkpointing=False, dtype=torch.float32, compiled=False):
    model = make_model(experts=8, active_experts=2).train()
    words = model.model.embed_tokens.weight.data
    words[1], words[2] = 100 * words[3], -100 * words[3]  # the best expert for one is the worst for the other
    model.model.set_checkpointing(checkpointing)
    model.model.set_compilation(compiled)
    me, size = (rank, 2) if zero_stage else (0, 1)
    own, world = packs[me::size], World(me, size, torch.device("cpu"), print)
    engine = engines.start_engine(model, world, zero_stage, 0.1, len(own), dtype)
    norms, used = [], set()
    for _ in range(3):
        reports, norm = engine.update(own, total, 1e-3)
        norms.append(norm)
        used.update(sum(one.loads_LX for one in reports).flatten().nonzero().flatten().tolist())
        engine.measure(own)
    sharded = all(not weight.numel() for name, weight in model.named_parameters() if ".mlp." in name)
    weights = torch.cat([tensor.flatten() for name, tensor in engine.tensors() if name.endswith("_proj")])
    return weights.detach(), {"norms": norms, "used": sorted(used), "sharded": sharded}


expected, alone = learn(None)
cases = {
    "1": (1,),
    "2": (2,),
    "3": (3,),
    "3, checkpointing": (3, True),
    "3, compiled": (3, True, torch.float32, True),
    "3, bf16": (3, False, torch.bfloat16),
}
found = {}
for name, case in cases.items():
    weights, notes = learn(*case)
    found[name] = notes | {"distance": float((weights - expected).abs().max())}
print(json.dumps([alone["norms"], found]))
"""


@pytest.mark.chaos
def test_processes_that_use_different_experts_learn_what_one_does(tmp_path: Path) -> None:
    """With every ZeRO stage, and two packs for each process in a step."""
    (norms, first), (_, second) = run_two(APART, tmp_path)
    for name, found in first.items():
        assert found["used"], name
        assert not set(found["used"]) & set(second[name]["used"]), name
        assert found["sharded"] == name.startswith("3"), name
        assert found["norms"] == pytest.approx(norms, rel=0.05 if "bf16" in name else 1e-4), name
        assert "bf16" in name or found["distance"] < 2e-5, name  # a step moves a weight by up to 1e-3
