"""A small reinforcement with a real reward server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import torch
from tests.jobs.reinforce.reward_server import Judge
from tests.jobs.support import LEVEL, NARROW_MODEL, publish_tokenizer, publish_transformer
from tests.waiting import wait_for_thread

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.reinforce.run import run
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings, ServedReward


@pytest.fixture
def judge() -> Iterator[Judge]:
    judge = Judge()
    thread = Thread(target=judge.server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield judge
    judge.server.shutdown()
    wait_for_thread(thread, "the reward server")
    judge.server.server_close()


@pytest.fixture(scope="module")
def models(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    """A transformer and a tokenizer; a test may give the transformer's settings as a parameter."""
    torch.manual_seed(0)
    folder = tmp_path_factory.mktemp("models")
    transformer = publish_transformer(folder / "transformer", model=getattr(request, "param", NARROW_MODEL))
    return transformer, publish_tokenizer(folder / "tokenizer")


@pytest.fixture
def reinforce(models: tuple[str, str], judge: Judge, tmp_path: Path) -> Callable[..., Manifest]:
    def call(
        name: str = "out", report: SilentReporter | None = None, precision: str = "auto", **changes: Any
    ) -> Manifest:
        usual: dict[str, Any] = {
            "level": "tiny",
            "prompts": ["a cat", "a dog"],
            "prompts_per_step": 2,
            "pictures_per_prompt": 4,
            "steps": 4,
            "scales": 3,
            "checkpoint_every": 2,
            "learning_rate": 1e-3,
            "warmup_steps": 0,
            "rewards": {"bright": ServedReward(url=judge.url)},
        }
        spec = JobSpec[ReinforceSettings](
            asset="training/rl",
            fingerprint="f",
            inputs={"training/pretrain": [models[0]], "tokenizer/decoder": [models[1]]},
            output=str(tmp_path / name),
            settings=ReinforceSettings(
                reinforcement=Reinforcement(**usual | changes), level=LEVEL, model=Model(preset="tiny")
            ),
            resources=Resources(gpus=0),
            inference=Inference(precision=precision),
        )
        return run(spec, report or SilentReporter())

    return call
