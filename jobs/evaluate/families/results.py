"""Generate the model's result for a held-out example, and compare it with the true target."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
import torch
from PIL import Image

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.evaluate.families.held_out import Example, find_target
from nextscale.jobs.evaluate.judges import EncoderJudge, InceptionJudge
from nextscale.model.images.resizing import fit_to
from nextscale.model.inference.generator import Generator
from nextscale.model.inference.outputs import images
from nextscale.model.inference.settings import Sampling
from nextscale.model.scales import nearest
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart

_PROMPT_TOKENS, _ANSWER_TOKENS = 16, 64
"""The number of tokens of a plain text that serve as its prompt, and the most that are generated."""


@dataclass(frozen=True)
class Result:
    """A held-out example as a person reads it, with what the model has made of it."""

    input: Image.Image | None
    """The last image before the target, at the model's resolution."""
    instruction: str
    target: Image.Image | str
    generated: Image.Image | str
    tokenized_input: Image.Image | None = None
    """The input image as its codes decode, which is the most exact copy that the model could generate."""
    at_start: Image.Image | str | None = None
    """The result of the model from before the first stage, if the evaluation compares with that model."""


def generate_result(
    generator: Generator, example: Example, curated: tuple[Document, Media], sampling: Sampling, seed: int
) -> Result:
    """Let the model continue an example's context. The input and the target are the curated originals.

    Raises:
        UserError: the model has diverged.
    """
    return generate_results(generator, [(example, curated, seed)], sampling)[0]


def generate_results(
    generator: Generator, cases: Sequence[tuple[Example, tuple[Document, Media], int]], sampling: Sampling
) -> list[Result]:
    """Do what `generate_result` does for each example, curated document and seed. A GPU batches them."""
    requests, blanks = zip(*(_prepare_example(generator, *case) for case in cases), strict=True)
    written = generator.complete_each(requests, sampling)
    inputs = {
        number: example.inputs[-1]
        for number, ((example, *_), blank) in enumerate(zip(cases, blanks, strict=True))
        if blank.input and not isinstance(blank.target, str)
    }
    tokenized = _decode_inputs(generator, inputs)
    return [
        replace(blank, generated="".join(part for part in parts if isinstance(part, str)))
        if isinstance(blank.target, str)
        else replace(blank, generated=images(parts)[0], tokenized_input=tokenized.get(number))
        for number, (blank, parts) in enumerate(zip(blanks, written, strict=True))
    ]


def _prepare_example(
    generator: Generator, example: Example, curated: tuple[Document, Media], seed: int
) -> tuple[Request, Result]:
    """Return the request that continues an example's context, and its result without anything generated."""
    (document, media), context, wanted = curated, example.context, example.parts[example.target]
    *before, target = document.segments[: find_target(document.segments) + 1]
    shown = [number for number, one in enumerate(before) if isinstance(one, ImageSegment)]
    texts = before[shown[-1] + 1 :] if shown else before
    instruction = " ".join(one.text for one in texts if isinstance(one, TextSegment))

    def load(segment: ImageSegment | TextSegment) -> Image.Image:
        assert isinstance(segment, ImageSegment)
        image = decode(media[segment.member], segment.width * segment.height)
        return fit_to(image, nearest(generator.schedules, *image.size))

    given = load(before[shown[-1]]) if shown else None
    if isinstance(wanted, ImagePart):
        request = replace(generator, schedule=wanted.schedule).request(context, seed, "picture", 0, 1)
        return request, Result(given, instruction, fit_to(load(target), wanted.schedule), "")
    answer_ids = list(wanted.ids)
    if not context:  # A plain text has no question, so its beginning is the prompt.
        cut = min(_PROMPT_TOKENS, max(1, len(answer_ids) // 2))
        context, answer_ids = [TextPart(answer_ids[:cut], loss=False)], answer_ids[cut:]
        instruction = generator.decode_text(wanted.ids[:cut], starts_answer=False)
    request = generator.request(context, seed, "text", _ANSWER_TOKENS, 0)
    return request, Result(given, instruction, generator.decode_text(answer_ids[:_ANSWER_TOKENS], True), "")


def _decode_inputs(generator: Generator, parts: Mapping[int, ImagePart]) -> dict[int, Image.Image]:
    """Decode images of contexts. Their input codes are used, because only those add up to the images."""
    decoded: dict[int, Image.Image] = {}
    for schedule in {part.schedule for part in parts.values()}:
        codes = {number: part.inputs for number, part in parts.items() if part.schedule == schedule}
        found = replace(generator, schedule=schedule).pictures(list(codes.values()), len(schedule.grids))
        decoded |= zip(codes, found, strict=True)
    return decoded


def score_result(result: Result, judge: EncoderJudge | InceptionJudge | None) -> dict[str, float]:
    """Compare a result with its target, and do the same for each baseline that the example has.

    The baselines are the result at the start, and the input image before and after the tokenizer. Without a
    baseline, there are no scores. For images, `pixel_error` is the mean absolute difference, from 0 to 1, and
    `similarity` is the cosine of the judge's embeddings. Texts get a `word_overlap`.
    """
    target = result.target
    results = {"": result.generated, "_at_start": result.at_start}
    if isinstance(target, str):
        texts = {suffix: one for suffix, one in results.items() if isinstance(one, str)}
        overlaps = {
            f"word_overlap{suffix}": measure_word_overlap(one, target) for suffix, one in texts.items()
        }
        return overlaps if len(overlaps) > 1 else {}
    results |= {"_of_copy": result.input, "_of_tokenized_copy": result.tokenized_input}
    compared = {
        suffix: one.resize(target.size) for suffix, one in results.items() if isinstance(one, Image.Image)
    }
    if len(compared) == 1:
        return {}
    scores = {f"pixel_error{suffix}": measure_pixel_error(one, target) for suffix, one in compared.items()}
    if judge:
        embeddings_ND = judge.images([target, *compared.values()]).double()
        cosines = torch.cosine_similarity(embeddings_ND[1:], embeddings_ND[:1]).tolist()
        scores |= {f"similarity{suffix}": cosine for suffix, cosine in zip(compared, cosines, strict=True)}
    return scores


def measure_pixel_error(first: Image.Image, second: Image.Image) -> float:
    """Return the mean absolute difference between two RGB images of the same size, from 0 to 1."""
    return float(np.abs(np.asarray(first, np.float64) - np.asarray(second)).mean() / 255)


def measure_word_overlap(first: str, second: str) -> float:
    """Return the F1 score of the words that two texts share, from 0 to 1, ignoring their case and order."""
    one, other = (Counter(re.findall(r"\w+", text.casefold())) for text in (first, second))
    return 2 * (one & other).total() / max(1, one.total() + other.total())
