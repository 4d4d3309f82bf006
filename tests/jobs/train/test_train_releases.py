"""Checkpoints of other releases: those of 0.1.0 are read, continued and kept; newer ones are refused."""

from __future__ import annotations

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, digest, read_table, table_bytes
from nextscale.jobs.common.formats.schemas import (
    FORMAT_KEY,
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.reading import finished_steps, read_checkpoint
from nextscale.jobs.common.training.loop import shared_checkpoints, sharing_task, task_of
from nextscale.jobs.common.training.plain_trainer import moments
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.common.training.reporting.progress import read_standing, shown_progress
from nextscale.jobs.common.training.reporting.publish import publish_folder
from nextscale.jobs.train.run import train
from nextscale.jobs.train.settings import Stage
from nextscale.jobs.train.start import export, start_model
from nextscale.model.exports.loading import require_match
from nextscale.model.scales import square
from nextscale.model.text import load_text_tokenizer
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

RELEASE = Path(__file__).with_name("release_0_1_0")
STEP = "checkpoints/step-00000002"


def old_run(tmp_path, name="zero3"):
    """The folder of a half-finished training of 0.1.0, its configuration, and what its checkpoint holds."""
    run = tmp_path / "stage" / "run"
    shutil.copytree(RELEASE / name / "checkpoints", run / "checkpoints")
    return run, TransformerConfig.load(RELEASE / name), load_file(RELEASE / name / "expected.safetensors")


def equal(found, expected):
    return found.keys() == expected.keys() and all(torch.equal(found[n], expected[n]) for n in expected)


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def newest(run, config=None):
    return Checkpoints(str(run), ALONE, str).load_newest(99, config)


def save(run, *steps):
    with Checkpoints(str(run), ALONE, str) as checkpoints:
        for step in steps:
            checkpoints.save(step, [("weight", torch.ones(1))], pa.table({"step": range(step)}))


def spec_of(run, **fields):
    stage = Stage(level="any", steps=1, learning_rate=1, packing={"max_tokens": 64})
    return JobSpec(asset="training/first", fingerprint="f", output=str(run), settings=stage, **fields)


@pytest.mark.parametrize("name", ["zero1", "zero2", "zero3", "zero3-new"])
def test_shards_give_exactly_the_weights_and_moments_that_deepspeed_gathered(tmp_path, name):
    run, config, expected = old_run(tmp_path, name)
    assert finished_steps(str(run)) == [2]
    assert read_standing(str(run)).step == 2
    for saved in (read_checkpoint(str(run), 2, config=config), newest(run, config)):
        assert equal(saved.tensors, expected)
        assert saved.metrics["step"].to_pylist() == [1, 2]
    with pytest.raises(UserError, match="belong to a different model"):
        newest(run, replace(config, codebook_size=9))


@pytest.mark.integration
def test_a_finished_training_in_a_bucket_needs_no_configuration(s3_root):
    source, output = RELEASE / "zero3-new", Output(f"{s3_root}/stage/run")
    for path, data in files(source / "checkpoints").items():
        output.publish(str(path.relative_to(source)), data)
    finished(output, output.publish("model/config.json", (source / "config.json").read_bytes()))
    assert equal(read_checkpoint(output.uri, 2).tensors, load_file(source / "expected.safetensors"))


def trained(module, *optimizers):
    """The optimizers' states after a step in which the last weight has no gradient."""
    sum(weight.square().sum() for weight in list(module.parameters())[:-1] if weight.requires_grad).backward()
    for optimizer in optimizers:
        optimizer.step()
    return [optimizer.state_dict() for optimizer in optimizers]


def with_state(run, state):
    """A checkpoint as 0.1.0 wrote it for the tokenizer and the semantic encoder."""
    folder = run / STEP
    folder.mkdir(parents=True)
    torch.save(state, folder / "rank-00000.pt")
    (folder / "metrics.parquet").write_bytes(table_bytes(pa.table({"step": [1, 2]})))
    (folder / "finished.json").write_text('{"workers": 2}')
    return run


@pytest.mark.parametrize("decoder_alone", [False, True])
def test_a_tokenizer_keeps_its_discriminator_average_and_moments(tmp_path, decoder_alone):
    parts = {name: nn.Conv2d(2, 3, 2) for name in ("pixel_encoder", "pixel_decoder", "quantizer")}
    tokenizer = nn.ModuleDict(parts).to(memory_format=torch.channels_last).requires_grad_(not decoder_alone)
    tokenizer.pixel_decoder.requires_grad_(True)
    tokenizer.register_buffer("code_use", torch.arange(4))
    judge, average = nn.Linear(2, 2), torch.optim.swa_utils.AveragedModel(tokenizer)
    learning = nn.ModuleDict({"tokenizer": tokenizer, "discriminator": judge, "average": average})
    state, expected = {name: part.state_dict() for name, part in learning.items()}, learning.state_dict()
    for key, part in {"optimizer": tokenizer, "discriminator_optimizer": judge}.items():
        optimizer = torch.optim.Adam([weight for weight in part.parameters() if weight.requires_grad])
        (state[key],) = trained(part, optimizer)
        expected |= moments(learning, optimizer)
    assert equal(newest(with_state(tmp_path / "run", state)).tensors, expected)


def test_a_semantic_encoder_keeps_the_moments_of_both_optimizers(tmp_path):
    table, linear = nn.Embedding(3, 2), nn.Linear(2, 2)
    encoder = nn.ModuleDict({"token_embedding": table, "head": linear})
    muon, adam = torch.optim.Muon([linear.weight]), torch.optim.AdamW([table.weight, linear.bias])
    state = {"encoder": encoder.state_dict(), "optimizers": trained(encoder, muon, adam)}
    expected = {**encoder.state_dict(), **dict(moments(encoder, muon)), **dict(moments(encoder, adam))}
    assert equal(newest(with_state(tmp_path / "run", state)).tensors, expected)


class Planted:
    def __init__(self, path):
        self.path = str(path)

    def __reduce__(self):
        return os.mkdir, (self.path,)


def test_a_pickled_object_is_refused_and_not_run(tmp_path):
    run = with_state(tmp_path / "run", {"encoder": Planted(tmp_path / "planted")})
    with pytest.raises(UserError, match="holds pickled objects"):
        newest(run)
    assert not (tmp_path / "planted").exists()


def flip_a_weight(file):
    data = file.read_bytes()
    weights = torch.load(file, weights_only=True)["fp32_flat_groups"][0].detach().numpy().tobytes()
    file.write_bytes(data.replace(weights, weights[::-1]))


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: os.truncate(file, 999), flip_a_weight])
def test_a_damaged_checkpoint_of_0_1_0_stops_the_training_and_stays(tmp_path, damage):
    run, config, _ = old_run(tmp_path)
    damage(run / STEP / "rank-00001.pt")
    before = files(run)
    with pytest.raises(UserError, match=r"cannot be read \(rank-00001.pt is missing or damaged\)"):
        newest(run, config)
    assert files(run) == before


def test_later_checkpoints_come_and_go_beside_those_of_0_1_0(tmp_path):
    run, config, expected = old_run(tmp_path)
    killed = run / "checkpoints/step-00000004"  # while 0.1.0 wrote it
    killed.mkdir()
    shutil.copy(run / STEP / "rank-00000.pt", killed)
    before = files(run)
    assert equal(newest(run, config).tensors, expected)
    save(run, 4, 6, 8, 10)
    assert finished_steps(str(run)) == [2, 8, 10]
    assert len(newest(run).metrics) == 10
    assert before.items() <= files(run).items()
    assert newest(run.with_name("other")) is not None  # today's are shared with the same history
    shutil.rmtree(run / "checkpoints/step-00000008")
    shutil.rmtree(run / "checkpoints/step-00000010")
    assert newest(run.with_name("other"), config) is None  # those of 0.1.0 have none


def test_where_0_1_0_wrote_over_a_checkpoint_its_own_is_used(tmp_path):
    save(tmp_path / "stage/run", 2)
    shutil.copytree(RELEASE / "zero1/checkpoints", tmp_path / "stage/run/checkpoints", dirs_exist_ok=True)
    saved = newest(tmp_path / "stage/run", TransformerConfig.load(RELEASE / "zero1"))
    assert equal(saved.tensors, load_file(RELEASE / "zero1/expected.safetensors"))


def finished(output, *files, **metadata):
    fields = {"asset": "a", "partition": None, "fingerprint": "f", "counts": Counts()}
    output.commit(Manifest(**fields, files=files, metadata=metadata))
    return output.uri


def old_packs(folder, count):
    """Packs in format 2. Each has one document, with one text id more than its number."""
    schedule, codes, rows = square([1, 2], 8), np.arange(5, dtype=np.uint16), []
    for number in range(count):
        text = SegmentTokens("text", True, np.ones(number + 1, np.uint32))
        image = SegmentTokens("image", True, schedule=schedule.name, targets=codes, inputs=codes)
        row = to_row(DocumentTokens(number, "t2i", (text, image)), number + 7, 1) | {"repeat": 0}
        del row["origins"]
        rows.append({"pack": number, "documents": [row], "tokens": number + 7, "cost": 1.0})
    metadata = with_metadata(PACKS_SCHEMA, [schedule], {}).metadata | {FORMAT_KEY: b"2"}
    output, table = Output(str(folder)), pa.Table.from_pylist(rows).replace_schema_metadata(metadata)
    return finished(output, output.publish_table("data/packs-00000.parquet", table), tokens=100)


def test_a_half_finished_training_of_0_1_0_goes_on_with_the_rest_of_its_epoch(tmp_path, make_spec):
    run, config, expected = old_run(tmp_path)
    before, start = files(run), Output(str(tmp_path / "start"))
    NextScaleTransformer(config).save_pretrained(tmp_path / "model")
    finished(start, *publish_folder(start, str(tmp_path / "model")))
    spec = make_spec("stage", start.uri, steps=7, packs_per_step=1, caption_dropout=0, learning_rate=1e-6)
    spec.inputs["packs/first"] = [old_packs(tmp_path / "packs", 7)]
    assert train(ALONE, task_of(spec)) is None
    tokens = read_table(f"{run}/data/metrics.parquet")["tokens"].to_numpy()
    assert tokens[:2].tolist() == [9, 9], "as 0.1.0 measured them"
    packs = np.random.default_rng([spec.seed, 0]).permutation(7)  # its order
    assert len(set(tokens[2:] - packs[2:])) == 1
    for name, weight in load_transformer(str(run / "model")).named_parameters():
        torch.testing.assert_close(weight, expected[name], atol=1e-4, rtol=0)
    assert before.items() <= files(run).items()


@pytest.mark.integration
def test_a_new_model_for_packs_of_0_1_0_has_its_vocabulary_and_no_dialogues(tmp_path, make_spec):
    def start(packs=None, **stage):
        spec = make_spec("stage", **stage)
        spec.inputs["packs/first"] = [packs] if packs else spec.inputs["packs/first"]
        return start_model(task_of(spec), None).config

    packs, text = old_packs(tmp_path / "packs", 1), load_text_tokenizer()
    old = start(packs)
    assert (old.text_vocabulary, start().text_vocabulary) == (1024, text.size)
    require_match("old", old, text, old.codebook_size)
    with pytest.raises(UserError, match="does not match"):
        require_match("other", replace(old, text_vocabulary=1023), text, old.codebook_size)
    with pytest.raises(UserError, match="without chat markers"):
        start(packs, dialogue=True)
    old_run(tmp_path)
    (tmp_path / "packs/data/packs-00000.parquet").unlink()
    assert start(packs) == old


@pytest.mark.parametrize("is_writable", [True, False])
def test_a_step_is_exported_also_where_nothing_can_be_written(tmp_path, is_writable):
    run, config, expected = old_run(tmp_path, "zero3-new")
    if not is_writable:
        (run / "exports").touch()  # permissions would not stop root
    start = NextScaleTransformer(config)
    frozen = start.lm_head.weight.clone()
    folder = export(spec_of(run), [2], lambda _: start)
    assert folder.startswith(str(run)) == is_writable
    model = load_transformer(folder)
    assert equal(model.new_parameters(), {name: w for name, w in expected.items() if "/" not in name})
    assert torch.equal(model.lm_head.weight, frozen)


def as_newer(file):
    file.write_text(json.dumps({"format": 99, "written": "otherwise"}))


def test_a_checkpoint_of_a_newer_release_is_refused_and_stays(tmp_path):
    run = tmp_path / "run"
    save(run, 2, 4)
    as_newer(run / "checkpoints/step-00000004/rank-00000.json")
    before = files(run)
    for read in (newest, finished_steps, read_standing, lambda run: read_checkpoint(run, 4)):
        with pytest.raises(UserError, match=r"checkpoint has format 99.*Upgrade nextscale$"):
            read(str(run))
    assert len(newest(tmp_path / "other").metrics) == 2
    save(run, 6, 8, 10)
    assert before.items() <= files(run).items()


def test_the_progress_of_a_newer_release_is_not_overwritten(tmp_path):
    as_newer(tmp_path / "progress.json")
    with pytest.raises(UserError, match=r"Upgrade nextscale$"), shown_progress(str(tmp_path)):
        pass
    assert json.loads((tmp_path / "progress.json").read_text())["format"] == 99


def test_a_longer_run_continues_the_checkpoints_of_the_earlier_versions_that_it_names(tmp_path):
    def checkpoints(name, **fields):
        task = sharing_task(spec_of(tmp_path / name, **fields), {"size": 1})
        return shared_checkpoints(task, ALONE, lambda step: step / 4, lambda _: False)

    with checkpoints("short", version="3") as short:
        short.save(2, [("weight", torch.ones(1))], pa.table({"step": [1, 2]}))
    assert checkpoints("long", version="5", earlier_versions=("3", "4")).load_newest(9) is not None
    assert checkpoints("long", version="5", earlier_versions=("4",)).load_newest(9) is None
    origin = digest({"version": "3", "seed": 0, "settings": {"size": 1}, "inputs": {}})  # as in 0.1.1
    receipt = json.loads(storage.read_bytes(f"{tmp_path}/short/{STEP}/rank-00000.json"))
    assert receipt["history"] == digest([origin, [0.0, 0.25]])
