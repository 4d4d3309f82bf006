"""Build the sets of real and generated images that the metrics compare, all at the model's output size."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from itertools import islice

import numpy as np
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.images import fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.evaluate.metrics_table import HELD_OUT, OWN, REAL, RECONSTRUCTED, SHUFFLED, TRAINING
from nextscale.jobs.evaluate.real_images import RealImage, Split
from nextscale.jobs.evaluate.settings import LEAST_IMAGES, MetricsSettings
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.model.devices import PIXELS_AT_ONCE
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.batch_size import merge_units
from nextscale.model.inference.generator import Ask, Generator, sample_seeds
from nextscale.model.inference.out_of_memory import in_batches
from nextscale.model.inference.outputs import images, png_bytes
from nextscale.model.inference.settings import Sampling
from nextscale.model.scales import ScaleSchedule, nearest

SEARCHED = "searched"
"""The name of the set of real training images, which is searched for nearest neighbours."""

_BATCH, _BATCH_TOKENS = 16, 1 << 14
"""The maximum number of images, and of image tokens, in a work unit. A CPU generates a unit as one batch."""


@dataclass(frozen=True)
class Item:
    """One image of an evaluation set, with its prompt. The pixels are loaded only when needed."""

    prompt: str
    load: Callable[[], Image.Image]
    sample_id: str | None = None
    """The id of the real image whose caption is this prompt."""
    path: str | None = None


Sets = dict[str, list[Item]]


def square_schedule(settings: MetricsSettings) -> ScaleSchedule:
    """Return the scale schedule for generated images: the level's schedule that is closest to square."""
    return nearest(settings.level.schedules(), 1, 1)


def make_sets(spec: JobSpec[MetricsSettings], split: Split, report: Reporter) -> tuple[Sets, list[Receipt]]:
    """Build all image sets, generating and reconstructing the images that earlier runs did not finish.

    Return the non-empty sets by name, and the receipts of the work units.

    Raises:
        UserError: an input folder holds no model, or the model has diverged.
    """
    settings, schedule = spec.settings, square_schedule(spec.settings)
    size = schedule.width, schedule.height
    held_out = split.held_out[: len(split.training)]
    count = len(held_out) if len(held_out) >= LEAST_IMAGES else settings.metrics.samples
    (checkpoint,), (tokenizer,) = (
        spec.inputs[key] for key in (_key(spec, "training/{}"), "tokenizer/decoder")
    )
    load = cache(
        partial(
            load_generator,
            checkpoint,
            tokenizer,
            settings.level,
            settings.model.text_tokenizer,
            device=job_device(spec),
            inference=spec.inference,
        )
    )
    sample = partial(_generate, sampling=settings.sampling, seed=spec.seed)
    # Take the prompts from the later images. The first images are the reference for the distances, and should
    # not share their captions with the generated images.
    prompted = split.training[: 2 * count][-count:]
    made: dict[str, tuple[list[RealImage], Callable[..., list[Image.Image]]]] = {
        HELD_OUT: (held_out, sample),
        TRAINING: (prompted, sample),
        RECONSTRUCTED: (held_out, _reconstruct),
    }
    output, at_once = Output(spec.output), max(1, min(_BATCH, _BATCH_TOKENS // schedule.tokens))
    finished, receipts, sets = output.receipts(), [], Sets()
    total, done = sum(len(reals) for reals, _ in made.values()), 0
    for name, (reals, make) in made.items():
        units = {f"{name}-{n:06d}": reals[n : n + at_once] for n in range(0, len(reals), at_once)}
        pending = [(unit, own) for unit, own in units.items() if unit not in finished]
        done += sum(len(own) for unit, own in units.items() if unit in finished)
        on_gpu = load().choose_batch(settings.sampling) if pending else None
        for batch in merge_units(pending, lambda unit: len(unit[1]), on_gpu):
            left = iter(make(load(), [real for _, own in batch for real in own]))
            for unit, own in batch:
                finished[unit] = _publish(output, unit, name, own, list(islice(left, len(own))))
                report.progress(done := done + len(own), total, "images generated")
        receipts += [finished[unit] for unit in units]
        files = (file for unit in units for file in finished[unit].files)
        sets[name] = [
            Item(real.caption, partial(_read, spec.output, file.path, size), real.sample_id, file.path)
            for real, file in zip(reals, files, strict=True)
        ]
    sets[OWN] = list(_own_prompt_items(spec, size))
    for name, reals in {REAL: held_out, SEARCHED: split.training}.items():
        sets[name] = [Item(one.caption, partial(one.load, schedule), one.sample_id) for one in reals]
    sets[SHUFFLED] = [
        Item(one.caption, partial(_shuffle_pixels, one, schedule), one.sample_id) for one in prompted
    ]
    return {name: items for name, items in sets.items() if items}, receipts


def _key(spec: JobSpec[MetricsSettings], pattern: str) -> str:
    return pattern.format(spec.asset.split("/")[1])


def _generate(
    generator: Generator, reals: Sequence[RealImage], sampling: Sampling, seed: int
) -> list[Image.Image]:
    """Generate one image from each real image's caption.

    The seed comes from the real image's id, because many images may have the same caption.
    """
    asks = [(Ask(one.caption), sample_seeds(seed, one.sample_id, 1)[0]) for one in reals]
    requests = [
        generator.request(generator.context(ask), own, ask.mode, ask.max_text, 1) for ask, own in asks
    ]
    try:
        documents = generator.sample_tokens(
            requests, sampling, at_once=generator.choose_batch(sampling, requests)
        )
    except FloatingPointError as error:
        raise UserError(str(error), generator.where, "Train it again with a lower learning_rate") from error
    except ValueError as error:
        raise UserError(
            str(error), "metrics", "Change the captions or the sampling, or set metrics to null"
        ) from error
    return [image for parts in generator.decode(documents) for image in images(parts)]


@explain_not_finite()
def _reconstruct(generator: Generator, reals: Sequence[RealImage]) -> list[Image.Image]:
    tokenizer, schedule = generator.tokenizer, generator.schedule
    device, pixels = tokenizer.code_use.device, schedule.width * schedule.height

    def reconstruct(batch: Sequence[RealImage]) -> list[Image.Image]:
        pixels_B3HW = to_tensor([real.load(schedule) for real in batch]).to(device)
        return to_images(tokenizer.decode(tokenizer.encode(pixels_B3HW, schedule), schedule))

    if generator.map_images:
        return list(generator.map_images(lambda real: reconstruct([real])[0], reals, pixels))
    size = max(1, PIXELS_AT_ONCE // pixels) if device.type == "cuda" else 1
    return in_batches(
        reconstruct, reals, size, "reconstruct an image", device, smaller=generator.smaller_batches
    )


def _publish(
    output: Output, unit: str, name: str, reals: Sequence[RealImage], made: Sequence[Image.Image]
) -> Receipt:
    files = tuple(
        output.publish(f"data/{name}/{real.sample_id}.png", png_bytes(image, {"prompt": real.caption}))
        for real, image in zip(reals, made, strict=True)
    )
    return output.finish_unit(
        Receipt(unit=unit, files=files, counts=Counts(total=len(files), kept=len(files)))
    )


def _own_prompt_items(spec: JobSpec[MetricsSettings], size: tuple[int, int]) -> Iterator[Item]:
    """Yield the images that the `fixed_prompts` evaluation generated with the stage's final weights."""
    for folder in spec.inputs.get(_key(spec, "evaluation/{}/fixed_prompts"), ()):
        for row in read_table(storage.join(folder, "data/scores.parquet")).to_pylist():
            if row.get("step") is None:  # A table without this column has only the final weights' images.
                yield Item(row["prompt"], partial(_read, folder, row["path"], size), path=row["path"])


def _read(folder: str, path: str, size: tuple[int, int]) -> Image.Image:
    return fit(Image.open(io.BytesIO(storage.read_bytes(storage.join(folder, path)))).convert("RGB"), *size)


def _shuffle_pixels(real: RealImage, schedule: ScaleSchedule) -> Image.Image:
    """Return a real image with its pixels shuffled: a chance baseline that keeps only the colours."""
    pixels_HW3 = np.asarray(real.load(schedule))
    mixed = np.random.default_rng(int(real.sample_id, 16)).permutation(pixels_HW3.reshape(-1, 3))
    return Image.fromarray(mixed.reshape(pixels_HW3.shape))
