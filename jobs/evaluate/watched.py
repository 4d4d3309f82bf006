"""Run a training stage, and generate preview images from a few of the fixed prompts while it trains."""

from __future__ import annotations

import math
from dataclasses import dataclass

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.train import run as stage
from nextscale.jobs.train.settings import Previews, TrainSettings
from nextscale.model.exports.text_loading import load_text
from nextscale.model.scales import nearest
from nextscale.model.transformer.model import NextScaleTransformer

PROMPTS = 4


def run(spec: JobSpec[TrainSettings], report: Reporter) -> Manifest:
    """Train a stage with `jobs.train.run`, generating previews on the way if they are configured."""
    previews, text = spec.settings.previews, spec.settings.model.text_tokenizer
    sampler = (
        _Sampler(previews, spec.inputs["tokenizer/joint"][0], text, spec.inference) if previews else None
    )
    return stage.run(spec, report, sampler)


@dataclass(frozen=True)
class _Sampler:
    """A callback that generates the preview images with the transformer that is being trained.

    It loads the tokenizers on every call, so that they take no memory from the training in between.
    """

    previews: Previews
    tokenizer: str
    text_tokenizer: str
    inference: Inference

    def __call__(self, model: NextScaleTransformer) -> dict[str, bytes]:
        # Every worker imports this module, but a short stage never samples.
        from nextscale.jobs.common.models.small_decoder import load_small_decoder
        from nextscale.jobs.common.runtime.batch_runner import Runner
        from nextscale.jobs.evaluate.run import build_cases
        from nextscale.jobs.generate.generator import choose_image_mapping
        from nextscale.model.inference.device import tokenizer_dtype
        from nextscale.model.inference.generator import Ask, Generator, sample_seeds
        from nextscale.model.inference.outputs import images, png_bytes

        previews, weight = self.previews, model.lm_head.weight
        runner = Runner(str(weight.device), self.inference)
        tokenizer = load_tokenizer(self.tokenizer, weight.device, tokenizer_dtype(weight.dtype))
        if (small := load_small_decoder(previews.small_decoder, tokenizer)) is None:
            tokenizer = runner.prepare_tokenizer(tokenizer)
        text, schedules = load_text(self.text_tokenizer), previews.level.schedules()
        generator = Generator(
            model,
            tokenizer,
            text,
            schedules,
            nearest(schedules, 1, 1),
            "training",
            map_images=choose_image_mapping(runner),
            small_decoder=small,
        )
        cases = build_cases(previews.evaluation.prompts, previews.seed, previews.captioned)
        shown = cases[:: math.ceil(len(cases) / PROMPTS) or 1]
        seeds = {case.prompt: sample_seeds(previews.seed, case.prompt, 1)[0] for case in shown}
        requests = [
            generator.request(generator.context(Ask(prompt)), seed, "picture", 0, 1)
            for prompt, seed in seeds.items()
        ]
        written = generator.complete_each(requests, previews.evaluation.sampling)
        return {
            prompt: png_bytes(images(parts)[0], {"prompt": prompt, "seed": seed})
            for (prompt, seed), parts in zip(seeds.items(), written, strict=True)
        }
