"""The job `evaluation/<stage>/overview`: one image with a record of each family and the model's result.

Nothing is chosen by its quality: each family shows its first held-out record, and the first seed. Records
come from the packs, which leave out forgotten records and test splits. The job takes seconds, so it has no
work units.
"""

from __future__ import annotations

from dataclasses import replace

from PIL import Image

from nextscale.infra.families import SPECS, Family
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.curate.edit.in_context import parts_of
from nextscale.jobs.curate.show import show
from nextscale.jobs.evaluate.families.held_out import (
    find_target,
    find_trained_example,
    read_curated,
    read_held_out,
)
from nextscale.jobs.evaluate.overview.settings import OVERVIEW, OverviewSettings
from nextscale.jobs.evaluate.overview.sheet import Column, draw_overview
from nextscale.jobs.evaluate.overview.verdicts import judge_result
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes.checks import split_at_count
from nextscale.model.images.resizing import fit_to
from nextscale.model.inference.generator import Generator, sample_seeds
from nextscale.model.inference.outputs import Mode, SystemPrompt, Written
from nextscale.model.inference.settings import Sampling
from nextscale.model.scales import nearest

_PROMPT_WORDS = 8
"""The number of words of a plain text that serve as its prompt. A text about scenes is cut at its count."""
_MAX_TOKENS = {"text": 48, "think": 128}
"""The maximum number of text tokens to generate, by mode. The sheet has no room for longer answers."""


def run(spec: JobSpec[OverviewSettings], report: Reporter) -> Manifest:
    """Generate a result for one record of every family in the packs, and publish the sheet.

    Raises:
        UserError: the model cannot be loaded, or has diverged.
    """
    settings, stage = spec.settings, spec.asset.split("/")[1]
    folders = only_input(spec, f"training/{stage}"), only_input(spec, "tokenizer/decoder")
    generator = load_generator(
        *folders, settings.level, settings.text_tokenizer, device=job_device(spec), inference=spec.inference
    )
    held_out = {key: read_held_out(only_input(spec, key), 1) for key in set(settings.packs.values())}
    sampling = settings.sampling.model_copy(update={"text_temperature": 0.0})
    columns, records = [], {}
    scored = spec.inputs.get(f"evaluation/{stage}/{TASKS}")
    scores = read_manifest(scored[0]).metadata[TASKS] if scored else []
    with computing_on(1):  # The result must not depend on the machine, and one thread suits a single sample.
        for number, (family, key) in enumerate(settings.packs.items(), 1):
            packs, is_held_out = only_input(spec, key), family in held_out[key]
            if example := held_out[key][family][0] if is_held_out else find_trained_example(packs, family):
                datasets = [folder for one in settings.datasets[family] for folder in spec.inputs[one]]
                record = read_curated(datasets, {example.sample_id}, packs)[example.sample_id]
                name = format_id(example.sample_id)
                (seed,) = sample_seeds(spec.seed, name, 1)
                parts = _generate_result(generator, family, record, sampling, seed)
                is_right = judge_result(record[0], *parts) if scored else None
                own_scores = [one for one in scores if one["family"] == family]
                columns.append(Column(family, is_held_out, *parts, is_right, own_scores))
                records[family] = {"sample_id": name, "held_out": is_held_out}
                records[family] |= {} if is_right is None else {"right": is_right}
            report.progress(number, len(settings.packs), "families")
    parameters = sum(one.numel() for one in generator.transformer.parameters())
    show(Output(spec.output), report, OVERVIEW, draw_overview(columns, parameters))
    return commit(spec, [], Counts(total=len(columns), kept=len(columns)), {"records": records})


def _generate_result(
    generator: Generator, family: Family, record: tuple[Document, Media], sampling: Sampling, seed: int
) -> tuple[Written, Written, Written]:
    """Return a record's prompt, its target, and what the model generates for that prompt.

    The prompt is encoded as `nextscale generate` does it. Images are scaled to the model's resolution.
    """
    parts = [
        one if isinstance(one, str) else fit_to(one, nearest(generator.schedules, *one.size))
        for one in parts_of(*record)
    ]
    segments = record[0].segments
    end = find_target(segments)
    # The target of a thinking record begins with the reasoning before its image.
    reasons = SPECS[family].target == "reasoned_image"
    start = next(n for n, one in enumerate(segments) if one.loss) if reasons else end
    prompt, target, last = parts[:start], parts[start : end + 1], parts[end]
    mode: Mode = "text" if isinstance(last, str) else "think" if start < end else "picture"
    if isinstance(last, Image.Image):
        generator = replace(generator, schedule=nearest(generator.schedules, *last.size))
    # If a whole document is predicted, as a clip is, the model's answer has begun with the first image.
    first_image = next((n for n, one in enumerate(prompt) if not isinstance(one, str)), start)
    asked = first_image if all(one.loss for one in segments) else start
    if record[0].has_system_prompt:
        prompt[0] = SystemPrompt(prompt[0])
    context = generator.read([prompt[:asked]], mode, prompt[asked:])
    if not prompt and isinstance(
        last, str
    ):  # A plain text has no question, so the model continues its start.
        words, at_count = last.split(" "), split_at_count(last)
        cut = len(at_count[0].split(" ")) if at_count else min(_PROMPT_WORDS, max(1, len(words) // 2))
        prompt, target = [" ".join(words[:cut])], [" ".join(words[cut:])]
        context = generator.read([], mode, prompt)
    request = generator.request(context, seed, mode, _MAX_TOKENS.get(mode, 0), 1)
    return prompt, target, generator.complete([request], sampling, "")[0]
