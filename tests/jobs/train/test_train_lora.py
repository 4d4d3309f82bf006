"""A stage with LoRA trains few weights, and all that follows it sees a merged model."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from support import commit
from tests.jobs.train.conftest import publish_small_model, write_packs

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.common.training.reporting.publish import METRICS, UNIT
from nextscale.jobs.train.run import train
from nextscale.jobs.train.start import export, overwrite, start_stage
from nextscale.model.prompts.sequences import to_parts
from nextscale.model.transformer.sequence.layout import pack

LORA = {"lora": {"rank": 2, "alpha": 6}, "steps": 4, "learning_rate": 1e-2, "decay": 0}


def trained(spec, kill_at=None):
    def tell(done, *_):
        if done == kill_at:
            raise InterruptedError

    with alone(tell) as world, suppress(InterruptedError):
        assert train(world, task_of(spec)) is None
        commit(Path(spec.output), spec.asset, list(Output(spec.output).receipts()[UNIT].files))
    return spec


def weights(folder):
    return load_file(f"{folder}/model/model.safetensors")


def changed(before, after):
    """The names of the weights that differ in any bit."""
    assert before.keys() == after.keys()
    return {
        name for name in before if not before[name].view(torch.int32).equal(after[name].view(torch.int32))
    }


@pytest.fixture(scope="module")
def before(tmp_path_factory, tokenizer_folder):
    return publish_small_model(tmp_path_factory.mktemp("before"), tokenizer_folder, tie_embeddings=True)


@pytest.fixture(scope="module")
def reinforced(tmp_path_factory, tokenizer_folder):
    return publish_small_model(
        tmp_path_factory.mktemp("rl"), tokenizer_folder, prefix_scales=2, prefix_rank=2
    )


@pytest.mark.integration
@pytest.mark.parametrize(
    "stage",
    [{"new_learning_rate": 0.1, "decay_embeddings": True}, {"lora": {}}, {"lora": {}, "trainable": "new"}],
    ids=str,
)
def test_a_rate_of_0_changes_no_bit(make_spec, before, reinforced, stage):
    for name, start in {"plain": before, "reinforced": reinforced}.items():
        spec = trained(make_spec(name, start, steps=2, learning_rate=0, dialogue=True, **stage))
        for file in ("model/model.safetensors", "model/config.json"):
            assert Path(spec.output, file).read_bytes() == Path(start, file).read_bytes()


def test_a_new_learning_rate_of_0_leaves_the_image_weights(make_spec, before):
    start, end = (
        weights(before),
        weights(trained(make_spec("run", before, steps=1, new_learning_rate=0)).output),
    )
    same = {name for name in start if start[name].equal(end[name])}
    assert same == {name for name in start if name.startswith("visual")}


def test_a_rate_of_0_has_no_changes(make_spec):
    with pytest.raises(ValueError, match="changes need a learning_rate above 0"):
        make_spec("run", learning_rate=0, changes={2: {"learning_rate": 1e-3}})


@pytest.mark.integration
def test_the_published_model_is_the_one_that_was_trained(make_spec, before, tmp_path):
    """It has the loss that was measured with the factors, and differs from its start by their rank."""
    spec = make_spec("run", before, **LORA)
    spec.inputs["packs/first"] = [write_packs(tmp_path / "packs", [3], held_out=1)]
    trained(spec)
    reader = PackReader(spec.inputs["packs/first"], held_out=True)

    @torch.no_grad()
    def loss(folder):
        model = load_transformer(folder)
        report = model(pack([to_parts(one, reader.schedules(0)) for one in reader[0]], model.config))
        return float(report.loss_sum / report.weight_sum)

    measured = read_table(f"{spec.output}/{METRICS}")["loss/held_out"][-1].as_py()
    assert loss(spec.output) == pytest.approx(measured, abs=1e-5) != loss(before)
    start, end = weights(before), weights(spec.output)
    assert changed(start, end) == {name for name in start if name.endswith("_proj.weight")}
    assert {int(torch.linalg.matrix_rank(end[n] - start[n], atol=1e-5)) for n in changed(start, end)} == {2}
    (file,) = Path(spec.output).glob("checkpoints/step-00000004/*.safetensors")
    assert {name for name in load_file(file) if "lora" not in name} == {"config/width_scaled"}


@pytest.mark.integration
def test_image_weights_learn_beside_it_if_asked_or_never_trained(make_spec, before):
    stage = {"steps": 1, "lora": {"targets": ["attention"]}}
    for spec in (make_spec("asked", before, trainable="new", **stage), make_spec("untrained", **stage)):
        start = {name: p.detach() for name, p in start_stage(spec).named_parameters()}
        wanted = {n for n in start if n.startswith("visual") or (".self_attn." in n and n.endswith("weight"))}
        assert changed(start, weights(trained(spec).output)) == wanted


def test_experts_keep_their_weights(make_spec, before):
    def with_experts(name, **lora):
        spec = make_spec(name, before, steps=1, lora=lora)
        model = Model(preset="tiny", experts=4, active_experts=2)
        return spec.model_copy(update={"settings": spec.settings.model_copy(update={"model": model})})

    spec = with_experts("run")
    start = {name: p.detach() for name, p in start_stage(spec).named_parameters()}
    assert {name.split(".")[3] for name in changed(start, weights(trained(spec).output))} == {"self_attn"}
    with pytest.raises(UserError, match=r"^stages\.first\.lora\.targets: LoRA does not apply to experts"):
        start_stage(with_experts("refused", targets=["feed_forward"]))


@pytest.mark.integration
def test_checkpoints_resume_and_give_merged_models(make_spec, before):
    whole = trained(make_spec("whole", before, **LORA))
    shorter = weights(trained(make_spec("shorter", before, **LORA | {"steps": 2})).output)
    killed = trained(make_spec("killed", before, **LORA, gradient_checkpointing=True), kill_at=3)
    assert not changed(weights(export(killed, [2])), shorter), "while it is unfinished"
    end = weights(whole.output)
    assert not changed(weights(trained(killed).output), end)

    def start(name):
        spec = make_spec("next", whole.output, start_from=name, steps=1, lora={})
        return spec, {name: p.detach() for name, p in start_stage(spec).named_parameters()}

    assert not changed(start("before")[1], end)
    assert not changed(start("before@4")[1], end)
    spec, found = start("before@2")
    torch.testing.assert_close(found, shorter, atol=1e-7, rtol=0)
    assert changed(weights(trained(spec).output), found)
    # The mean of the merged weights, which is not the product of the mean factors.
    mean = {name: (shorter[name] + end[name]) / 2 for name in end}
    torch.testing.assert_close(start("before@2+4")[1], mean, atol=1e-7, rtol=0)
    model = load_transformer(whole.output)
    for step in (2, 4):  # as the evaluation does
        overwrite(model, read_checkpoint(whole.output, step))
    assert not changed(dict(model.named_parameters()), end)


def test_a_reinforced_model_is_fine_tuned_with_its_adapter(make_spec, reinforced):
    start = weights(reinforced)
    assert changed(start, weights(trained(make_spec("all", reinforced, steps=1)).output)) == start.keys()
    end = weights(trained(make_spec("lora", reinforced, steps=1, lora={})).output)
    assert changed(start, end) == {name for name in start if name.endswith("_proj.weight")}
