"""Generate a model's images for the prompts of a benchmark, on all GPUs: `pictures/<stage>/<benchmark>`.

Each prompt is a work unit. Its seeds are the same for every stage, which allows paired comparisons of stages.
"""

from __future__ import annotations

import json
from dataclasses import replace

import torch

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import normalise
from nextscale.jobs.benchmarks.prompts import read_prompts
from nextscale.jobs.benchmarks.score import DRAWN, picture_path
from nextscale.jobs.benchmarks.settings import DrawSettings, _AnyKind
from nextscale.jobs.benchmarks.suite import Case, load_suite
from nextscale.jobs.common.fingerprints.baseline import dump_compactly
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.inference.generator import Ask, refined_by, sample_seeds
from nextscale.model.inference.outputs import images, png_bytes, texts
from nextscale.model.scales import nearest


def run(spec: JobSpec[DrawSettings], report: Reporter) -> Manifest:
    """Generate the benchmark images that earlier runs did not finish, or that have been damaged since.

    Raises:
        UserError: the model cannot be loaded or has diverged, or a prompt is too long for it.
    """
    settings, output = spec.settings, Output(spec.output)
    prompts = read_prompts(only_input(spec, f"prompts/{spec.asset.split('/')[2]}"))
    samples = settings.samples or load_suite(prompts.kind).samples
    for name, receipt in output.receipts().items():
        if output.changed(receipt.files):
            output.forget_unit(name)
    units = [Unit(f"{number:05d}", case, samples) for number, case in enumerate(prompts.cases)]
    arguments = (spec, True, prompts.kind)
    receipts = run_units(output, units, Drawer, report, spec.resources, arguments=arguments, noun="images")
    how: dict[str, object] = {"seed": spec.seed, "samples": samples, "think": settings.think}
    how |= dump_compactly(settings.sampling, exclude_none=True)
    how |= refined_by(Refiner.among(spec.inputs, settings.refinement), OUTPUTS)
    files = [
        output.publish(DRAWN, json.dumps(how).encode()),
        *(file for one in receipts for file in one.files),
    ]
    return commit(spec, files, sum((receipt.counts for receipt in receipts), Counts()), how)


class Drawer:
    """A worker with a loaded model, which generates the images of one benchmark prompt at a time."""

    def __init__(self, spec: JobSpec[DrawSettings], keeps_shape: bool, kind: _AnyKind = "scenes") -> None:
        torch.set_num_threads(1)  # floating-point sums depend on the number of threads
        _, stage, name = spec.asset.split("/")
        models = only_input(spec, f"training/{stage}"), only_input(spec, "tokenizer/decoder")
        generator = load_generator(
            *models,
            spec.settings.level,
            spec.settings.text_tokenizer,
            device=job_device(spec),
            inference=spec.inference,
        )
        self._generator = generator.refining(Refiner.among(spec.inputs, spec.settings.refinement))
        self._spec, self._prompts, self._keeps_shape = spec, only_input(spec, f"prompts/{name}"), keeps_shape
        self._suite = load_suite(kind)

    def __call__(self, unit: Unit[Case]) -> Receipt:
        """Generate and store the images of one prompt, and return the unit's receipt."""
        case, spec, generator = unit.payload, self._spec, self._generator
        inputs = tuple(
            decode(storage.read_bytes(storage.join(self._prompts, path))) for path in case.pictures
        )
        if inputs and self._keeps_shape and all(self._suite.of(one).keeps_shape for one in case.questions):
            generator = replace(generator, schedule=nearest(generator.schedules, *inputs[-1].size))
        ask = Ask(
            normalise(case.rewritten or case.prompt), inputs, "think" if spec.settings.think else "picture"
        )
        seeds = sample_seeds(spec.seed, case.id, unit.size)
        try:
            written = generator.write(ask, seeds, spec.settings.sampling)
        except UserError as error:
            raise UserError(error.what, f"{spec.asset}, prompt {case.id}", error.fix) from error
        files = []
        for sample, (seed, parts) in enumerate(zip(seeds, written, strict=True)):
            png = png_bytes(images(parts)[0], {"prompt": ask.prompt, "seed": seed, "thoughts": texts(parts)})
            files.append(Output(spec.output).publish(picture_path(int(unit.name), sample), png))
        return Receipt(unit=unit.name, files=tuple(files), counts=Counts(total=unit.size, kept=unit.size))
