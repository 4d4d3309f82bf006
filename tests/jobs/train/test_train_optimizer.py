"""Muon for the decoder's matrices, a learning rate of the text embeddings, and more KV heads for a model."""

from pathlib import Path

import pytest
import torch
from tests.jobs.train.conftest import publish_small_model
from tests.jobs.train.test_train_lora import changed, trained, weights

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.train.run import run
from nextscale.jobs.train.start import start_stage

MATRIX, EMBEDDING = "model.layers.0.mlp.up_proj.weight", "model.embed_tokens.weight"
ONE_STEP = {"steps": 1, "warmup_steps": 0, "decay": 0, "weight_decay": 0}


@pytest.fixture(scope="module")
def before(tmp_path_factory, tokenizer_folder):
    return publish_small_model(tmp_path_factory.mktemp("before"), tokenizer_folder)


def test_muon_changes_how_the_decoders_matrices_learn_and_nothing_else(make_spec, before):
    adamw, muon = (
        weights(trained(make_spec(name, before, optimizer=name, **ONE_STEP)).output)
        for name in ("adamw", "muon")
    )
    assert changed(adamw, muon) == {n for n in muon if n.startswith("model.layers") and muon[n].ndim == 2}
    spreads = [torch.linalg.svdvals(after[MATRIX] - weights(before)[MATRIX]) for after in (adamw, muon)]
    assert spreads[1][0] / spreads[1][8] < 1.5 < spreads[0][0] / spreads[0][8]


@pytest.mark.integration
def test_muon_resumes_to_the_same_bytes_and_leaves_moments_that_adamw_can_take(make_spec, before):
    whole = trained(make_spec("whole", before, optimizer="muon", steps=4))
    killed = trained(trained(make_spec("killed", before, optimizer="muon", steps=4), kill_at=3))
    assert len({Path(one.output, "model/model.safetensors").read_bytes() for one in (whole, killed)}) == 1
    saved = read_checkpoint(whole.output, 2).tensors
    assert saved[f"{MATRIX}/exp_avg"].any()
    assert torch.equal(saved[f"{MATRIX}/exp_avg"].square(), saved[f"{MATRIX}/exp_avg_sq"])


def test_text_embeddings_have_their_own_rate(make_spec, before):
    same, faster = (
        weights(trained(make_spec(f"{rate}", before, embedding_learning_rate=rate, **ONE_STEP)).output)
        for rate in (None, 1e-2)
    )
    assert changed(same, faster) == {EMBEDDING}
    start = weights(before)[EMBEDDING]
    torch.testing.assert_close(faster[EMBEDDING] - start, 10 * (same[EMBEDDING] - start))


def test_a_model_to_start_from_gets_the_recipes_kv_heads_if_they_fit(make_spec, before):
    def started(kv_heads):
        spec = make_spec("run", before)
        model = Model(preset="tiny", sizes={"kv_heads": kv_heads})
        return start_stage(
            spec.model_copy(update={"settings": spec.settings.model_copy(update={"model": model})})
        )

    assert [started(kv_heads).config.kv_heads for kv_heads in (None, 2)] == [1, 2]
    with pytest.raises(UserError, match=r"model\.sizes\.kv_heads"):
        started(3)


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_two_workers_train_with_muon_what_one_does(make_spec, before):
    specs = [make_spec(f"{n}", before, optimizer="muon", steps=4, workers=n) for n in (1, 2)]
    for spec in specs:
        run(spec, SilentReporter())
    for one, two in zip(
        *(read_table(f"{s.output}/data/metrics.parquet").to_pylist() for s in specs), strict=True
    ):
        assert one == pytest.approx(two, rel=1e-3)
    torch.testing.assert_close(*(weights(spec.output)[MATRIX] for spec in specs), rtol=0, atol=1e-5)


@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("zero_stage", [1, pytest.param(2, marks=pytest.mark.chaos)])
def test_muon_under_deepspeed_trains_what_one_worker_does(make_spec, before, zero_stage):
    alone, adamw = (trained(make_spec(name, before, optimizer=name, steps=4)) for name in ("muon", "adamw"))
    sharded = make_spec(
        "sharded", before, optimizer="sharded_muon", steps=4, workers=2, zero_stage=zero_stage
    )
    run(sharded, SilentReporter())
    found = weights(sharded.output)
    torch.testing.assert_close(found, weights(alone.output), rtol=0, atol=2e-5)
    assert not torch.allclose(found[MATRIX], weights(adamw.output)[MATRIX], rtol=0, atol=2e-5)
