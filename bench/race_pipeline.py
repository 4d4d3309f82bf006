"""Run the recipe `fashion-mnist` under a CPU clock, and read its codes and models.

Shapes: B batch, D documents, N tokens of an image, H W 28 pixels.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import torch
from demo import nextscale, status
from fashion_data import CLASSES
from torch import Tensor

from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.formats.token_readers import DocumentReader, read_on
from nextscale.jobs.generation.generator import Ask, Generator, of_images, sample_seeds
from nextscale.jobs.models.load import load_text, load_tokenizer
from nextscale.jobs.recipe import read_recipe
from nextscale.jobs.train.checkpoints import read_checkpoint
from nextscale.jobs.train.start import overwrite
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.generate import generate
from nextscale.model.transformer.layout import ImagePart

RECIPE = Path(__file__).parents[1] / "pipelines" / "recipes" / "fashion-mnist.yaml"
TOKENIZER, TOKENS, TRANSFORMER = "tokenizer/pixel", "tokens/t2i", "training/pretrain"
TIMED = {
    TOKENIZER: "checkpoints/tokenizer",
    TOKENS: "tokens",
    "packs/pretrain": "packs",
    TRANSFORMER: "checkpoints/pretrain",
}
"""The assets whose CPU time is measured, in order, with their folders in a home."""
QUARTERS = 4
"""The transformer's checkpoints are kept after each quarter of its steps."""


class Pipeline:
    """The recipe, with `scale` times its steps, on `folder/source` and in `folder/home`."""

    def __init__(self, folder: Path, scale: float) -> None:
        self._home, self._times = folder / "home", folder / "cpu-seconds.json"
        shipped = read_recipe(str(RECIPE))
        assert shipped.tokenizer.pixel is not None
        quarter = round(scale * shipped.stages["pretrain"].steps / QUARTERS)
        overrides = [
            f"sources.t2i.uri={folder / 'source'}",
            f"tokenizer.pixel.steps={round(scale * shipped.tokenizer.pixel.steps)}",
            f"stages.pretrain.steps={QUARTERS * quarter}",
            f"stages.pretrain.keep_every={quarter}",
        ]
        self.recipe = read_recipe(str(RECIPE), overrides)
        (self.schedule,) = self.recipe.levels["28"].schedules()
        settings = (word for override in overrides for word in ("--set", override))
        self._run = ["run", "--recipe", str(RECIPE), "--home", str(self._home), *settings]

    def run(self, until: str = TRANSFORMER) -> dict[str, int]:
        """Build what is missing; return the CPU seconds of each timed asset's whole command."""
        seconds: dict[str, int] = json.loads(self._times.read_bytes()) if self._times.exists() else {}
        if not seconds:
            nextscale(*self._run, "--select", "t2i/captioned")
        for asset in list(TIMED)[: list(TIMED).index(until) + 1]:
            if asset not in seconds:
                # An interrupted step would continue, and the time that it took before would be lost.
                shutil.rmtree(self._home / TIMED[asset], ignore_errors=True)
                seconds[asset] = _cpu_seconds([*self._run, "--select", asset])
                self._times.write_text(json.dumps(seconds), encoding="utf-8")
        return seconds

    @cached_property
    def outputs(self) -> dict[str, dict[str, Any]]:
        """What `nextscale status` says of each asset."""
        return {one["asset"]: one for one in json.loads(status(str(self._home)))["assets"]}

    @cached_property
    def tokenizer(self) -> ImageTokenizer:
        """The trained image tokenizer."""
        return load_tokenizer(self.outputs[TOKENIZER]["folder"])

    def points(self, shares: tuple[float, ...]) -> list[dict[str, int]]:
        """The checkpoints after these shares of the transformer's steps, in the form of the peers'."""
        stage, seconds = self.recipe.stages["pretrain"], self.run()
        return [
            {
                "checkpoint": round(share * stage.steps),
                "cpu_seconds": round(share * seconds[TRANSFORMER]),
            }
            for share in shares
        ]

    def codes(self) -> tuple[Tensor, Tensor]:
        """The extracted codes [D, N] and their labels [D]."""
        text = load_text(self.recipe.model.text_tokenizer)
        documents = [one.segments for _, one in read_on(DocumentReader([self.outputs[TOKENS]["folder"]]))]
        labels = [CLASSES.index(text.decode(caption.ids.tolist())) for caption, _ in documents]
        codes_DN = np.stack([image.targets for _, image in documents]).astype(np.int64)
        return torch.from_numpy(codes_DN), torch.tensor(labels)

    def reconstruct(self, images_BHW: Tensor) -> Tensor:
        """Images in bytes after encoding and decoding."""
        images_B3HW = (images_BHW[:, None] / 127.5 - 1).expand(-1, 3, -1, -1)
        return self.decode(self.tokenizer.encode(images_B3HW, self.schedule))

    def decode(self, codes_BN: Tensor) -> Tensor:
        """Grey images [B, H, W] in bytes."""
        return (127.5 * (self.tokenizer.decode(codes_BN, self.schedule).mean(dim=1) + 1)).round().byte()


class Transformer:
    """Our transformer after some steps."""

    def __init__(self, pipeline: Pipeline, step: int) -> None:
        folder, tokenizer = (pipeline.outputs[asset]["folder"] for asset in (TRANSFORMER, TOKENIZER))
        level, text = pipeline.recipe.levels["28"], pipeline.recipe.model.text_tokenizer
        self._generator, self._decode = Generator.load(folder, tokenizer, level, text), pipeline.decode
        with torch.no_grad():
            overwrite(self._generator.transformer, read_checkpoint(folder, step))

    def sample(self, labels_B: Tensor, seed: int, guidance: float, temperature: float) -> Tensor:
        """Grey images [B, H, W] in bytes, prompted by the names of their classes."""
        generator, seeds = self._generator, sample_seeds(seed, "", len(labels_B))
        contexts = (generator.context(Ask(CLASSES[label])) for label in labels_B)
        requests = [generator.request(*pair, "picture", 0, 1) for pair in zip(contexts, seeds, strict=True)]
        options = of_images(Sampling(guidance=guidance, temperature=temperature))
        documents = generate(generator.transformer, requests, options)
        codes = [part.targets for parts in documents for part in parts if isinstance(part, ImagePart)]
        return self._decode(torch.from_numpy(np.stack(codes)).long())


def _cpu_seconds(arguments: list[str]) -> int:
    """Run `nextscale`; return the CPU seconds of all its processes, start-up included."""
    command = psutil.Popen([Path(sys.executable).parent / "nextscale", *arguments])
    seconds: dict[int, float] = {}
    # Ray's processes are not waited for, so the system does not add their time to their parent's.
    while command.poll() is None:
        with suppress(psutil.NoSuchProcess):
            for process in (command, *command.children(recursive=True)):
                seconds[process.pid] = sum(process.cpu_times()[:2])
        time.sleep(0.5)
    if command.returncode:
        raise subprocess.CalledProcessError(command.returncode, command.args)
    return round(sum(seconds.values()))
