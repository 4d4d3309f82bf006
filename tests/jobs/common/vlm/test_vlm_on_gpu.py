"""The device and precision of a local VLM on the pretend GPU, in curation and as a reward."""

import io
from contextlib import contextmanager
from dataclasses import replace

import pytest
import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from tests.model.pretend_gpu import pretend_gpu
from torch import nn
from torch.nn.modules.module import register_module_forward_hook

from bench.gpu.random_networks import save_vlm
from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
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
def test_batches_follow_the_card_and_shrink_without_changing_an_answer(tmp_path):
    settings = save_vlm(tmp_path, spread=0.5).model_copy(update={"max_tokens": 3, "temperature": 0.7})
    questions = []
    for number in range(20):
        Image.new("RGB", (16, 16), (12 * number, 99, 0)).save(png := io.BytesIO(), "PNG")
        questions.append(Question(str(number), "caption", Caption, (png.getvalue(),), {"caption": ""}))
    questions[3] = replace(questions[3], images=(b"no image",))

    def ask(room=99, **changes):
        """Return the replies, and the sizes of the batches that fit."""
        sizes = []

        def record(module, _inputs, output):
            if isinstance(module, nn.Conv2d):
                if len(output) > room:
                    raise torch.OutOfMemoryError("CUDA out of memory")
                sizes.append(len(output))

        # A loaded model is kept for equal settings, with the batch size that it has fallen to.
        vlm = open_vlm(
            settings.model_copy(update=changes | {"workers": room}), None, Inference(precision="fp32")
        )
        with register_module_forward_hook(record):
            return list(vlm.ask(questions)), sizes

    replies, sizes = ask(device="cpu")
    assert (sizes, len({reply.raw for reply in replies}) > 5) == ([7, 8, 4], True)
    with pretend_gpu():
        assert ask() == (replies, [15, 4])
    with pretend_gpu(memory=40 << 30):
        assert ask(room=98) == (replies, [19])
        assert ask(batch_size=10) == (replies, [9, 10])
        with pytest.warns(Notice, match="a batch of 19 does not fit in GPU memory; trying 9"):
            assert ask(room=9) == (replies, [9, 9, 1])
        with pytest.raises(UserError, match=r"one request does not fit into the GPU\. Lower vlm\.max_side"):
            ask(room=0)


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
