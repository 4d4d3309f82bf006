"""The job `t2i/replay`: generate images with the base model, and store them as curated documents.

Each group of prompts is one work unit. Every image has its own seed, so a resumed run produces the same
images.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path

import pyarrow as pa
import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, Counts
from nextscale.infra.outputs.document import Document, sample_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import normalise
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import Media, first_picture, iter_unit
from nextscale.jobs.common.formats.tar_writer import publish_documents
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.documents import caption_of, drawing_document
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.generate.prompt_files import read_prompt_file
from nextscale.jobs.generate.replay.settings import SOURCE, ReplaySettings
from nextscale.jobs.reinforce.settings import OwnPrompts
from nextscale.jobs.sample_data.scenes.draw import png_bytes
from nextscale.jobs.sample_data.scenes.prompts import HELD_OUT, TAGS, random_prompts
from nextscale.model.exports.resolve import require_export
from nextscale.model.inference.generator import Ask, sample_seeds
from nextscale.model.inference.outputs import images

_IMAGES_PER_UNIT = 128
_TOKENS_AT_ONCE = 8192
"""The maximum number of image tokens in one generation batch, which bounds the size of the KV cache."""
_SHOWN = 24
_SCENE_PROMPTS = 2000
_SCENES_SEED = 4_000_000
"""The offset added to the seed of the random scene prompts, which keeps it far from evaluation seeds."""

Numbered = Sequence[tuple[int, str]]
"""A sequence of (image index, prompt) pairs."""


def run(spec: JobSpec[ReplaySettings], report: Reporter) -> Manifest:
    """Generate the replay images, skipping the units that earlier runs finished, and return the manifest.

    Raises:
        UserError: the model or the prompts cannot be read, or a prompt is too long.
    """
    output, numbered = Output(spec.output), list(enumerate(read_prompts(spec.settings, spec.seed)))
    groups = (numbered[n : n + _IMAGES_PER_UNIT] for n in range(0, len(numbered), _IMAGES_PER_UNIT))
    units = [Unit(f"replay-{number:05d}", group, len(group)) for number, group in enumerate(groups)]
    receipts = run_units(output, units, _Sampler, report, spec.resources, arguments=(spec,), noun="images")
    tars = [file for receipt in receipts for file in receipt.files]
    rows = [row | {"status": "kept"} for receipt in receipts for row in receipt.metadata["rows"]]
    schema = pa.schema([*BASE_FIELDS, ("caption", pa.string()), ("unit", pa.string())])
    catalogue = output.publish_table(CATALOGUE, pa.Table.from_pylist(rows, schema=schema))
    shown = list(islice(iter_unit(spec.output, tars[0].path), _SHOWN))
    sheet = contact_sheet(
        [first_picture(*one) for one in shown],
        [caption_of(document) for document, _ in shown],
        title="Replay samples from the base model",
    )
    report.picture("samples", output.picture("samples", sheet))
    figures = {"prompts": len({prompt for _, prompt in numbered})}
    return commit(spec, [catalogue, *tars], sum((one.counts for one in receipts), Counts()), figures)


def read_prompts(settings: ReplaySettings, seed: int) -> list[str]:
    """Return one prompt for each replay image, repeating or subsampling the configured prompts as needed.

    Raises:
        UserError: the prompt file cannot be read, or there are no prompts.
    """
    given = settings.prompts
    if isinstance(given, OwnPrompts):
        entries = (entry for _, entry in read_prompt_file(Path(given.path).expanduser()))
        found = [entry if isinstance(entry, str) else entry.get("prompt") for entry in entries]
    elif isinstance(given, list):
        found = [*given]
    else:
        tags, count = [tag for tag in TAGS if tag != HELD_OUT], min(settings.images, _SCENE_PROMPTS)
        found = [one.text for one in random_prompts(_SCENES_SEED + seed, count, tags)]
    prompts = [normalise(text) for text in found if isinstance(text, str) and text.strip()]
    if not prompts:
        raise UserError("there are no prompts", "replay.prompts", "Add prompts, or set replay.share=0")
    # A long file is sampled evenly, as it may be sorted by topic.
    return list(islice(cycle(prompts[:: max(1, len(prompts) // settings.images)]), settings.images))


class _Sampler:
    """A worker that loads the base model, and generates a unit's images with the model's default settings."""

    def __init__(self, spec: JobSpec[ReplaySettings]) -> None:
        torch.set_num_threads(1)  # rounding depends on the number of threads
        found = require_export(spec.settings.model).trained
        models = found.transformer, found.tokenizer
        self._generator = load_generator(
            *models,
            found.levels[found.level],
            found.text_tokenizer,
            device=job_device(spec),
            inference=spec.inference,
        )
        self._spec, self._sampling = spec, found.sampling

    def __call__(self, unit: Unit[Numbered]) -> Receipt:
        at_once = max(1, _TOKENS_AT_ONCE // self._generator.schedule.tokens)
        batches = (unit.payload[n : n + at_once] for n in range(0, unit.size, at_once))
        made = track(image for batch in batches for image in self._generate(batch))
        documents = [_document(*one, image) for one, image in zip(unit.payload, made, strict=True)]
        tar = publish_documents(Output(self._spec.output), f"data/{unit.name}.tar", documents)
        rows = [
            {"sample_id": one.sample_id, "caption": caption_of(one), "unit": unit.name, **one.metadata}
            for one, _ in documents
        ]
        counts = Counts(total=unit.size, kept=unit.size)
        return Receipt(unit=unit.name, files=(tar,), counts=counts, metadata={"rows": rows})

    def _generate(self, batch: Numbered) -> list[Image.Image]:
        generator, requests = self._generator, []
        for number, prompt in batch:
            (seed,) = sample_seeds(f"{self._spec.seed}/replay/{number}", prompt, 1)
            requests.append(generator.request(generator.context(Ask(prompt)), seed, "picture", 0, 1))
        try:
            documents = generator.sample_tokens(requests, self._sampling)
        except (ValueError, FloatingPointError) as error:
            raise UserError(
                str(error), "replay.prompts", "Use other prompts, or set replay.share=0"
            ) from error
        return [images(parts)[0] for parts in generator.decode(documents)]


def _document(number: int, prompt: str, image: Image.Image) -> tuple[Document, Media]:
    source, png = f"{SOURCE}/{number:09d}", png_bytes(image)
    facts = {"format": "png", "width": image.width, "height": image.height}
    facts["sha256"] = hashlib.sha256(png).hexdigest()
    # The id includes the source name, because a prompt may produce the same image twice.
    identifier = sample_id("t2i", [source.encode(), prompt.encode(), png])
    return drawing_document(identifier, "t2i", [facts], [png], prompt, {"source": source})
