"""A device that cannot be used gets one line that names the fix, before any model is read or downloaded."""

import sys
from unittest.mock import patch

import pytest
import torch
from tests.model.pretend_cuda import pretend_cuda

import nextscale
from nextscale import UserError
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer
from nextscale.jobs.reinforce import flow_grpo_server
from nextscale.model.exports.resolve import require_export
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.pipelines.cli.generate import generate

MISSING = "nobody/no-such-model"
"""A model that would be reported as missing if it were looked for before the device is checked."""
UNKNOWN = "there is no device of that name"
REASONS = {
    **dict.fromkeys(
        ["gpu", "tpu", "", " cpu", "CUDA", "0", "cuda:", "cuda:-1", "cuda:256", "cuda:0,1"], UNKNOWN
    ),
    **dict.fromkeys(["cuda", "cuda:7"], "torch finds no CUDA GPU, and `nextscale doctor` gives the reason"),
    **dict.fromkeys(["xla", "xpu", "hip", "mkldnn"], "this build of torch does not support it"),
    "mps": "it needs a Mac with Apple silicon and a recent macOS",
    "meta": "its tensors have no values",
}


@pytest.fixture(autouse=True)
def _require_no_gpu():
    if torch.cuda.is_available() or torch.backends.mps.is_available():
        pytest.skip("the expected messages are those of a machine without a GPU")


@pytest.mark.parametrize("name", REASONS)
def test_the_command_names_the_flag_the_reason_and_the_fix(name, tmp_path):
    with pytest.raises(UserError) as refusal:
        generate(["a star"], tmp_path / "out.png", model=MISSING, device=name)
    assert str(refusal.value) == f"--device: {name!r} cannot be used: {REASONS[name]}. Use cpu"
    assert not list(tmp_path.iterdir())


def test_with_a_usable_device_the_model_is_looked_for():
    with pytest.raises(UserError, match=MISSING):
        nextscale.load(MISSING, device="cpu")


def test_a_wrong_dtype_is_refused_as_early():
    with pytest.raises(UserError, match="dtype: cannot be 'int4'"):
        nextscale.load(MISSING, dtype="int4")


@pytest.mark.parametrize("device", ["gpu", torch.device("cuda:7"), 0, 1.5], ids=str)
def test_every_loader_refuses_the_device(device):
    trained = require_export("builtin").trained
    calls = [
        (UserError, lambda: nextscale.load(MISSING, device=device)),
        (UserError, lambda: nextscale.Model(trained, device)),
        (UserError, lambda: load_transformer(MISSING, device)),
        (UserError, lambda: load_tokenizer(MISSING, device)),
        (ValueError, lambda: NextScaleTransformer.from_pretrained(trained.transformer, device)),
        (ValueError, lambda: ImageTokenizer.from_pretrained(trained.tokenizer, device)),
    ]
    for kind, call in calls:
        with pytest.raises(kind, match=rf"'{device}' cannot be used: .*\. Use cpu$"):
            call()


@pytest.mark.parametrize(("gpus", "usable"), [(1, "cuda"), (4, "cuda:0 to cuda:3")])
def test_the_fix_lists_this_machines_gpus(gpus, usable):
    with pretend_cuda(), patch("torch.cuda.device_count", return_value=gpus):
        with pytest.raises(UserError, match=rf"has no GPU of that number\. Use cpu or {usable}$"):
            nextscale.load(MISSING, device=f"cuda:{gpus}")
        with pytest.raises(UserError, match=MISSING):
            nextscale.load(MISSING, device=f"cuda:{gpus - 1}")


@pytest.mark.parametrize("name", ["gpu", "", "cuda:99", "meta"])
def test_the_reward_server_refuses_the_device_before_it_loads_a_scorer(name, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["flow_grpo_server.py", "pickscore", "--device", name])
    with pytest.raises(SystemExit):
        flow_grpo_server.main()
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(f"--device: {name!r} cannot be used. Use cpu")
