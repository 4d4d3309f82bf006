"""Measure a model on all four tasks, with photos, subjects and videos that the base model has never seen.

    python -m bench.base.evaluate DATASETS WORK MODEL

The flowers are by held-out photographers. The edits and the subject pairs use DreamBooth's photos, and the
frames are from real videos. Each example's seed is its position. WORK keeps the images, so an interrupted run
resumes. It also gets `unified-base.jpg`, which shows the first examples of each task.
"""

from __future__ import annotations

import argparse
import random
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from io import BytesIO
from itertools import cycle, islice
from pathlib import Path
from statistics import fmean
from typing import Any

from PIL import Image

import nextscale
from bench.base.edits import KINDS_FOR_ANY_IMAGE, KINDS_WITH_MASK, compute_edits
from bench.base.photos import SIDE, correct_articles, read_photos
from bench.base.scenes import Scene, find_mask
from bench.harness import kept, write_result
from bench.quality.photo_judges import FLOWERS, embed_with_dinov2, make_images_once, name_images, score_names
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.images import decode, fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.media.videos import Video
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.subject.documents import instruction
from nextscale.jobs.curate.subject.folder_names import name_subject
from nextscale.jobs.evaluate.families.results import Result, measure_pixel_error, score_result
from nextscale.jobs.evaluate.judges import load_judge
from nextscale.jobs.evaluate.scores import precision_recall
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.images.tensors import to_images
from nextscale.model.inference import outputs
from nextscale.model.scales import ScaleSchedule

SAMPLES, EDITS_PER_KIND, PAIRS_PER_VIDEO, SHOWN = 100, 3, 4, 8
VIDEOS = ("car-detection.mp4", "bottle-detection.mp4", "vtest.avi")
SAME_IMAGE = 0.05
"""The pixel error from the tokenized input below which a result counts as just the input."""


@dataclass(frozen=True)
class Example:
    """An input image and an instruction, with the true result."""

    image: Image.Image
    instruction: str
    target: Image.Image


def load_model(name: str, cache: str | None = None) -> tuple[nextscale.Model, ScaleSchedule]:
    """Load a model with the autoencoder's fast kernels, and return it with its scale schedule."""
    model, runner = nextscale.load(name), Runner("cpu", Inference(fast_kernels=True))
    cache_latents(model.tokenizer, cache, runner)
    runner.prepare_tokenizer(model.tokenizer)
    return model, model.trained.levels[model.trained.level].schedules()[0]


def list_subjects(datasets: Path) -> list[tuple[str, list[Image.Image]]]:
    """Return the name and the first two photos of each of DreamBooth's subjects."""
    albums = [sorted(folder.glob("*.jpg"))[:2] for folder in sorted(datasets.glob("subjects/*/"))]
    return [
        (name_subject(files[0].parent.name), [fit(decode(file.read_bytes()), SIDE, SIDE) for file in files])
        for files in albums
    ]


def list_edits(datasets: Path) -> Iterator[Example]:
    """Yield equally many edits of each kind, in a seeded order. The subjects take turns."""
    scenes = cycle(Scene(images[0], name, find_mask(images[0])) for name, images in list_subjects(datasets))
    kinds, rng = [*KINDS_FOR_ANY_IMAGE, *KINDS_WITH_MASK], random.Random(0)
    for kind in rng.sample(kinds, len(kinds)) * EDITS_PER_KIND:
        scene = next(scene for scene in scenes if scene.mask or kind not in KINDS_WITH_MASK)
        edit = next(compute_edits(scene, kind, rng))
        yield Example(edit.before, edit.instruction, edit.after)


def list_subject_pairs(datasets: Path) -> Iterator[Example]:
    """Yield a pair of real photos of each subject, with the instruction that curation would write."""
    for number, (name, (first, second)) in enumerate(list_subjects(datasets)):
        yield Example(first, instruction(name, "same", None, number), second)


def list_frame_pairs(datasets: Path) -> Iterator[Example]:
    """Yield pairs of frames that are two seconds apart, from the start of each video."""
    for name in VIDEOS:
        with Video(BytesIO((datasets / "videos" / name).read_bytes())) as video:
            frames = islice(video.frames(rate=0.5), 2 * PAIRS_PER_VIDEO)
            images = [fit(Image.fromarray(frame.pixels_hw3), SIDE, SIDE) for frame in frames]
        yield from (Example(one, "", later) for one, later in zip(images[::2], images[1::2], strict=True))


def list_prompts() -> list[tuple[str, str]]:
    """Return a prompt and its kind of flower for each sample. The labels are those of held-out photos."""
    photos = read_photos("held-out")
    turns = cycle([cycle([photo for photo in photos if photo.kind == kind]) for kind in FLOWERS])
    forms = cycle(("a {colour} {kind} {setting}", "a {colour} {kind}"))
    chosen = map(next, islice(turns, SAMPLES))
    return [(correct_articles(next(forms).format_map(asdict(photo))), photo.kind) for photo in chosen]


def score_flowers(samples: Sequence[Image.Image], kinds: Sequence[str], datasets: Path) -> dict[str, Any]:
    """Return how often SigLIP names the right kind, and the precision and recall against held-out photos."""
    real = [photo.load(datasets) for photo in random.Random(0).sample(read_photos("held-out"), len(samples))]
    precision, recall = precision_recall(embed_with_dinov2(samples), embed_with_dinov2(real))
    return score_names(name_images(samples), kinds) | {"precision": precision, "recall": recall}


def generate_results(
    model: nextscale.Model, schedule: ScaleSchedule, examples: Sequence[Example], work: Path
) -> list[Result]:
    """Return the model's result for each example, with the example's input after the tokenizer."""

    def generate(seed: int) -> Image.Image:
        parts = [part for part in (examples[seed].image, examples[seed].instruction) if part]
        # `edit` would also decode the input, to warn if the tokenizer garbles it.
        return outputs.images(model.prepare([parts]).run([seed])[0])[0]

    def tokenize(image: Image.Image) -> Image.Image:
        codes = model.tokenizer.encode(to_tensor([image]), schedule)
        return to_images(model.tokenizer.decode(codes, schedule))[0]

    generated = make_images_once(work, [partial(generate, seed) for seed in range(len(examples))])
    copies = make_images_once(work / "copies", [partial(tokenize, example.image) for example in examples])
    return [
        Result(example.image, example.instruction, example.target, *images)
        for example, *images in zip(examples, generated, copies, strict=True)
    ]


def score_results(results: Sequence[Result]) -> dict[str, float]:
    """Return the means of the pipeline's own scores, and the fractions of results that beat a copy."""
    judge = load_judge("facebook/dinov2-small")
    rows = [score_result(result, judge) for result in results]
    for row, result in zip(rows, results, strict=True):
        assert isinstance(result.generated, Image.Image)
        assert result.tokenized_input is not None
        row["just_the_input"] = measure_pixel_error(result.generated, result.tokenized_input) < SAME_IMAGE
        for copy in ("copy", "tokenized_copy"):
            row[f"nearer_than_{copy}_by_pixels"] = row["pixel_error"] < row[f"pixel_error_of_{copy}"]
            row[f"nearer_than_{copy}_by_dinov2"] = row["similarity"] > row[f"similarity_of_{copy}"]
    return {"examples": len(rows)} | {name: round(fmean(row[name] for row in rows), 3) for name in rows[0]}


def measure(datasets: Path, work: Path, name: str) -> dict[str, Any]:
    """Score every task, and write the contact sheet."""
    model, schedule = load_model(name, str(work))
    prompts, kinds = zip(*list_prompts(), strict=True)
    makers = [lambda seed=seed: model.generate(prompts[seed], seed=seed)[0] for seed in range(SAMPLES)]
    samples = make_images_once(work / "flowers", makers)
    metrics = {"flowers": kept(work, "flowers", partial(score_flowers, samples, kinds, datasets))}
    cells: list[tuple[Any, str]] = list(zip(samples, prompts, strict=True))[:SHOWN]
    tasks = {"edit": list_edits, "subject": list_subject_pairs, "next frame": list_frame_pairs}
    for task, list_examples in tasks.items():
        results = generate_results(model, schedule, list(list_examples(datasets)), work / task)
        metrics[task] = kept(work, task, partial(score_results, results))
        cells += [(result.input, f"{task}: input") for result in results[:SHOWN]]
        cells += [(result.generated, result.instruction or "generated") for result in results[:SHOWN]]
    images, labels = zip(*cells, strict=True)
    sheet = contact_sheet(images, labels, columns=SHOWN, label_lines=2)
    Image.open(BytesIO(sheet)).convert("RGB").save(work / "unified-base.jpg", quality=88)
    return metrics


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("datasets", type=Path, help="the datasets' folder; see bench/README.md")
    parser.add_argument("work", type=Path, help="a folder for this model's images")
    parser.add_argument("name", metavar="model", help="an export, a home or a shipped model")
    write_result("unified-base", measure(**vars(parser.parse_args())), ["torch", "diffusers", "transformers"])
