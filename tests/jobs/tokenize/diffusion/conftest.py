"""Tiny published backbones, and the inputs of a training."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
from tests.jobs.support import publish_captioned, publish_tokenizer
from tests.jobs.tokenize.diffusion.published_backbones import tiny_flux, tiny_unet

from nextscale.infra.job import JobSpec
from nextscale.jobs.tokenize.diffusion.settings import DiffusionSettings, DiffusionStage
from nextscale.model.diffusion.settings import BackboneSettings, Flux, Small, Unet
from nextscale.model.levels import Level


@pytest.fixture(autouse=True)
def _one_thread() -> None:
    torch.set_num_threads(1)


@pytest.fixture(scope="session")
def backbones(tmp_path_factory: pytest.TempPathFactory) -> dict[str, BackboneSettings]:
    folder = tmp_path_factory.mktemp("backbones")
    tiny_unet().save_pretrained(folder / "unet")
    tiny_flux().save_pretrained(folder / "flux")
    return {
        "small": Small(),
        "unet": Unet(pretrained=str(folder / "unet")),
        "flux": Flux(pretrained=str(folder / "flux"), lora_rank=2),
    }


@pytest.fixture(scope="session")
def inputs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """Twenty-four scenes of 64x64 pixels, and an untrained tokenizer."""
    folder = tmp_path_factory.mktemp("inputs")
    return {
        "t2i/captioned": [publish_captioned(folder / "captioned", {"a": range(12), "b": range(12, 24)})],
        "tokenizer/joint": [publish_tokenizer(folder / "tokenizer")],
    }


@pytest.fixture
def make_spec(
    tmp_path: Path, inputs: dict[str, list[str]], backbones: dict[str, BackboneSettings]
) -> Callable[..., JobSpec[DiffusionSettings]]:
    """`make_spec(name, kind, **settings)`: a short training at 32x32 pixels, or after `base` at 64x64."""

    def make(name: str, kind: str = "unet", base: str | None = None, **given: Any) -> Any:
        stage = {"steps": 4, "batch_size": 2, "learning_rate": 1e-3, "warmup_steps": 0, "checkpoint_every": 2}
        stage |= {key: given.pop(key) for key in DiffusionStage.model_fields if key in given}
        usual = {"backbone": backbones[kind], "level": Level(schedule=[1, 2], cell=16)}
        settings = DiffusionSettings(
            stage_name="upsampling" if base else "base", stage=stage, **usual | given
        )
        return JobSpec[DiffusionSettings](
            asset=f"diffusion/{settings.stage_name}",
            fingerprint="f",
            seed=3,
            inputs=inputs | ({"diffusion/base": [base]} if base else {}),
            output=str(tmp_path / name / name),
            settings=settings,
        )

    return make
