"""Generate the model's result for a held-out example, and compare it with the true target."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
import torch
from PIL import Image

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.images import decode, fit_to
from nextscale.jobs.evaluate.families.held_out import Example, find_target
from nextscale.jobs.evaluate.judges import EncoderJudge, InceptionJudge
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.generate.generator import Generator
from nextscale.jobs.generate.output_files import images
from nextscale.model.scales import nearest
from nextscale.model.transformer.layout import ImagePart, TextPart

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


def generate_result(
    generator: Generator, example: Example, curated: tuple[Document, Media], sampling: Sampling, seed: int
) -> Result:
    """Let the model continue an example's context. The input and the target are the curated originals.

    Raises:
        UserError: the model has diverged.
    """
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
        generator = replace(generator, schedule=wanted.schedule)
        (written,) = generator.complete([generator.request(context, seed, "picture", 0, 1)], sampling, "")
        tokenized = _decode_input(generator, example.inputs[-1]) if shown else None
        true = fit_to(load(target), wanted.schedule)
        return Result(given, instruction, true, images(written)[0], tokenized)
    answer_ids = list(wanted.ids)
    if not context:  # A plain text has no question, so its beginning is the prompt.
        cut = min(_PROMPT_TOKENS, max(1, len(answer_ids) // 2))
        context, answer_ids = [TextPart(answer_ids[:cut], loss=False)], answer_ids[cut:]
        instruction = generator.decode_text(wanted.ids[:cut], starts_answer=False)
    (written,) = generator.complete(
        [generator.request(context, seed, "text", _ANSWER_TOKENS, 0)], sampling, ""
    )
    answer = "".join(part for part in written if isinstance(part, str))
    return Result(given, instruction, generator.decode_text(answer_ids[:_ANSWER_TOKENS], True), answer)


def _decode_input(generator: Generator, part: ImagePart) -> Image.Image:
    """Decode an image of a context. Its input codes are used, because only those add up to the image."""
    return replace(generator, schedule=part.schedule).pictures([part.inputs], len(part.schedule.grids))[0]


def score_result(result: Result, judge: EncoderJudge | InceptionJudge | None) -> dict[str, float]:
    """Compare a generated image with its target. Do the same for the input, before and after the tokenizer.

    `pixel_error` is the mean absolute difference, from 0 to 1, and `similarity` is the cosine of the judge's
    embeddings. The result is empty unless the example has both an input image and a target image.
    """
    target, generated = result.target, result.generated
    if result.input is None or isinstance(target, str) or isinstance(generated, str):
        return {}
    by_suffix = {"": generated, "_of_copy": result.input, "_of_tokenized_copy": result.tokenized_input}
    compared = {suffix: image.resize(target.size) for suffix, image in by_suffix.items() if image}
    scores = {f"pixel_error{suffix}": measure_pixel_error(one, target) for suffix, one in compared.items()}
    if judge:
        embeddings_ND = judge.images([target, *compared.values()]).double()
        cosines = torch.cosine_similarity(embeddings_ND[1:], embeddings_ND[:1]).tolist()
        scores |= {f"similarity{suffix}": cosine for suffix, cosine in zip(compared, cosines, strict=True)}
    return scores


def measure_pixel_error(first: Image.Image, second: Image.Image) -> float:
    """Return the mean absolute difference between two RGB images of the same size, from 0 to 1."""
    return float(np.abs(np.asarray(first, np.float64) - np.asarray(second)).mean() / 255)
