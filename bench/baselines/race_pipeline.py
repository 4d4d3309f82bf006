"""Run a recipe while measuring its CPU time, and load the codes and models that it produces.

Shapes: B batch, D documents, N tokens of an image, C channels, H W pixels.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import torch
from torch import Tensor

from bench.harness import kept
from bench.orchestration.demo import nextscale, status
from nextscale.jobs.common.formats.token_readers import DocumentReader, read_on
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.training.checkpoints.reading import read_checkpoint
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.train.start import overwrite
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.generator import Ask, of_images, sample_seeds
from nextscale.model.inference.settings import Sampling
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.sequence.layout import ImagePart
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

TOKENIZER, TOKENS, TRANSFORMER = "tokenizer/joint", "tokens/t2i", "training/pretrain"
PHASES = {
    "tokenizer": "checkpoints",
    "extraction": "tokens",
    "packing": "packs",
    "training": "checkpoints/pretrain",
}
"""The timed phases of a run, each mapped to its output folder within the home."""
QUARTERS = 4
"""The number of transformer checkpoints to keep, evenly spaced over the training steps."""


class Pipeline:
    """One timed run of a shipped recipe with a given seed.

    The run reads the Parquet files in `source`, and writes its outputs to `folder/home`.
    """

    def __init__(self, name: str, seed: int, source: Path, folder: Path, classes: Sequence[str]) -> None:
        self._folder, self._home, self.classes = folder, folder / "home", classes
        file = str(list_shipped_files()[name])
        self._quarter = read_recipe(file).stages["pretrain"].steps // QUARTERS
        changes = [f"sources.t2i.uri={source}", f"seed={seed}", f"stages.pretrain.keep_every={self._quarter}"]
        self.recipe = read_recipe(file, changes)
        (self.level,) = self.recipe.levels.values()
        (self.schedule,) = self.level.schedules()
        settings = (word for change in changes for word in ("--set", change))
        self._run = ["run", "--recipe", file, "--home", str(self._home), *settings]

    @cached_property
    def clock(self) -> dict[str, int]:
        """The cumulative CPU seconds at the end of each of the `PHASES`. Runs the recipe if necessary."""
        before = self._prepare()
        training = kept(self._folder, "training", lambda: self._timed(TRANSFORMER, ["training"]))["training"]
        return before | {"training": before["packing"] + training}

    def _prepare(self) -> dict[str, int]:
        """Curate the data and build the packs; return the cumulative CPU seconds at each phase's end.

        Curation is not timed.
        """

        def build() -> dict[str, int]:
            nextscale(*self._run, "--select", "t2i/captioned")
            return self._timed("packs/pretrain", ["tokenizer", "extraction", "packing"])

        return dict(kept(self._folder, "packs", build))

    def _timed(self, asset: str, phases: list[str]) -> dict[str, int]:
        """Build an asset with one command, and return the cumulative CPU seconds at each phase's end.

        A phase ends when the next phase's output folder appears.
        """
        folders = [self._home / PHASES[phase] for phase in phases]
        # An interrupted run would resume, and the time that it had already spent would not be counted.
        for folder in folders:
            shutil.rmtree(folder, ignore_errors=True)
        program = Path(sys.executable).parent / "nextscale"
        command = psutil.Popen([program, *self._run, "--select", asset])
        seconds: dict[int, float] = {}
        clock: dict[str, int] = {}
        # Nothing waits for Ray's processes, so the OS does not add their CPU time to their parent's. Poll
        # them instead.
        while command.poll() is None:
            with suppress(psutil.NoSuchProcess):
                for process in (command, *command.children(recursive=True)):
                    seconds[process.pid] = sum(process.cpu_times()[:2])
            running = [
                phase for phase, folder in zip(phases, folders[1:], strict=False) if not folder.exists()
            ]
            clock |= dict.fromkeys([*running, phases[-1]], round(sum(seconds.values())))
            time.sleep(0.5)
        if command.returncode:
            raise subprocess.CalledProcessError(command.returncode, command.args)
        return clock

    @cached_property
    def outputs(self) -> dict[str, dict[str, Any]]:
        """The entries of `nextscale status --json` for this run's home, keyed by asset."""
        return {one["asset"]: one for one in json.loads(status(str(self._home)))["assets"]}

    @cached_property
    def tokenizer(self) -> ImageTokenizer:
        """The trained image tokenizer."""
        return load_tokenizer(self.outputs[TOKENIZER]["folder"])

    def points(self) -> list[dict[str, int]]:
        """Return the step and cumulative CPU seconds of each transformer checkpoint.

        The format matches that of the competing models. All steps are assumed to take equally long.
        """
        start, end = self.clock["packing"], self.clock["training"]
        return [
            {"checkpoint": done * self._quarter, "cpu_seconds": start + (end - start) * done // QUARTERS}
            for done in range(1, QUARTERS + 1)
        ]

    @cached_property
    def codes(self) -> tuple[Tensor, Tensor]:
        """The image codes [D, N] that the run extracted, and their class labels [D]."""
        text = load_text(self.recipe.model.text_tokenizer)
        documents = [one.segments for _, one in read_on(DocumentReader([self.outputs[TOKENS]["folder"]]))]
        labels = [self.classes.index(text.decode(caption.ids.tolist())) for caption, _ in documents]
        codes_DN = np.stack([image.targets for _, image in documents]).astype(np.int64)
        return torch.from_numpy(codes_DN), torch.tensor(labels)

    def reconstruct(self, images_BCHW: Tensor) -> Tensor:
        """Encode and decode images in [-1, 1] with the trained tokenizer, and return the reconstructions."""
        return self.tokenizer.decode(self.tokenizer.encode(images_BCHW, self.schedule), self.schedule)


class Transformer:
    """An image generator that uses a pipeline's transformer checkpoint from a given training step."""

    def __init__(self, pipeline: Pipeline, step: int) -> None:
        folder, tokenizer = (pipeline.outputs[asset]["folder"] for asset in (TRANSFORMER, TOKENIZER))
        text = pipeline.recipe.model.text_tokenizer
        self._generator, self._pipeline = load_generator(folder, tokenizer, pipeline.level, text), pipeline
        with torch.no_grad():
            overwrite(self._generator.transformer, read_checkpoint(folder, step))

    def sample(self, labels_B: Tensor, seed: int, **sampling: Any) -> Tensor:
        """Generate an image [B, C, H, W] in [-1, 1] for each label, with the class name as the prompt."""
        generator, pipeline, seeds = self._generator, self._pipeline, sample_seeds(seed, "", len(labels_B))
        contexts = (generator.context(Ask(pipeline.classes[label])) for label in labels_B)
        requests = [generator.request(*pair, "picture", 0, 1) for pair in zip(contexts, seeds, strict=True)]
        documents = generate(generator.transformer, requests, of_images(Sampling(**sampling)))
        codes = [part.targets for parts in documents for part in parts if isinstance(part, ImagePart)]
        return pipeline.tokenizer.decode(torch.from_numpy(np.stack(codes)).long(), pipeline.schedule)
