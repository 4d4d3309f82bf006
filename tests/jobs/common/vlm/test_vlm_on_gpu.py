"""The device and precision of a local VLM on the pretend GPU, in curation and as a reward."""

import io
from contextlib import contextmanager

import pytest
import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from tests.model.pretend_gpu import pretend_gpu
from tests.tiny_vlm import save_vlm
from torch import nn
from torch.nn.modules.module import register_module_forward_hook

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.settings import InClusterVllm, OpenAiEndpoint, TransformersModel
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rewards import open_judge, score
from nextscale.jobs.reinforce.settings import Reinforcement, VlmReward, _gpus_of_rewards, _reward_gpus

P100, T4, A100 = (6, 0), (7, 5), (8, 0)
IMAGE = Image.new("RGB", (16, 16), "red")


@contextmanager
def record_products():
    """Yield a set that collects the device and dtype of the results of all linear layers."""
    found = set()

    def record(module, _inputs, output):
        if isinstance(module, nn.Linear):
            found.add((output.device.type, output.dtype))

    with register_module_forward_hook(record):
        yield found


def caption(settings, precision="auto", cache=None):
    IMAGE.save(png := io.BytesIO(), "PNG")
    question = Question("only", "caption", Caption, (png.getvalue(),), {"caption": ""})
    return list(open_vlm(settings, cache, Inference(precision=precision)).ask([question]))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("capability", "language_model", "precision", "dtype"),
    [
        (T4, "llama", "auto", torch.float16),
        (T4, "llama", "fp32", torch.float32),
        (T4, "gemma", "auto", torch.float32),
        (P100, "llama", "auto", torch.float32),
        (A100, "gemma", "auto", torch.bfloat16),
    ],
)
def test_a_vlm_computes_in_a_precision_that_suits_the_card_and_the_model(
    tmp_path, capability, language_model, precision, dtype
):
    settings = save_vlm(tmp_path, language_model)
    with pretend_gpu(capability=capability), record_products() as found:
        caption(settings, precision)
    assert found == {("cuda", dtype)}


@pytest.mark.integration
def test_an_overflow_in_fp16_names_the_setting_that_avoids_it_and_caches_no_answer(tmp_path):
    settings, file = save_vlm(tmp_path / "vlm"), tmp_path / "vlm/model.safetensors"
    weights = {name: one * 3e3 if ".mlp." in name else one for name, one in load_file(file).items()}
    save_file(weights, file, {"format": "pt"})
    with pretend_gpu(capability=T4):
        with pytest.raises(UserError, match=r"^vlm\.model: .* not finite\. Set inference\.precision=fp32"):
            caption(settings, cache=str(tmp_path / "cache"))
        assert not (tmp_path / "cache").exists()
        assert caption(settings, "fp32")[0].completion_tokens


@pytest.mark.integration
@pytest.mark.parametrize(
    ("of_rewards", "of_vlm", "expected"),
    [("cuda", "auto", "cuda"), ("cuda", "cpu", "cpu"), ("cpu", "auto", "cpu"), ("cpu", "cuda", "cpu")],
)
def test_a_vlm_reward_uses_a_gpu_only_if_the_rewards_have_one(tmp_path, of_rewards, of_vlm, expected):
    settings = save_vlm(tmp_path).model_copy(update={"device": of_vlm})
    with pretend_gpu(), record_products() as found:
        score(open_judge("own", VlmReward(), settings, Runner(of_rewards)), Prompt("a rose"), [IMAGE])
    assert {device for device, _ in found} == {expected}


@pytest.mark.parametrize(
    ("vlm", "gpus", "reserved", "required"),
    [
        (TransformersModel(model="m"), 3, 1, 0),
        (TransformersModel(model="m"), 2, 0, 0),
        (TransformersModel(model="m", device="cpu"), 3, 0, 0),
        (OpenAiEndpoint(base_url="http://localhost/v1", model="m"), 3, 0, 0),
        (InClusterVllm(model="m", command="vllm serve", gpus=2), 4, 2, 2),
        (InClusterVllm(model="m"), 4, 0, 0),  # Ray Data reserves the GPUs of this engine.
    ],
)
def test_the_actor_of_a_vlm_reward_reserves_the_gpus_that_it_uses(vlm, gpus, reserved, required):
    rewards = {"own": {"kind": "vlm"}}
    section = Reinforcement(level="a", steps=1, learning_rate=1, workers=1, rollout_actors=1, rewards=rewards)
    assert _gpus_of_rewards(section, Inference(), gpus, vlm) == {"own": reserved}
    assert _reward_gpus(section, vlm) == required
