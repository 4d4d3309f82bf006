"""Generate documents: text token by token, images scale by scale, with a single cache.

A request defines what is read and what is written: an image directly, text, text that leads to an image (a
thought before the picture), or text and images until the end token. Requests at the same kind of step go
through the model together. Each draws from its own generator, so a seed gives the same document alone and in
any batch, up to rounding in batched products.

Guidance uses up to three rows per document: one that sees everything, one that sees only its images, and one
that sees nothing. The last two also see a negative prompt, if there is one.

Shapes: B documents, L codes of a scale, N codes so far, V codes, W ids allowed in text, E hidden width.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import itemgetter

import numpy as np
import torch
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.adapter import adapted
from nextscale.model.transformer.attention import without_cudnn_attention
from nextscale.model.transformer.layout import ImagePart, Part, TextPart, position_count
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import Branch, SamplingOptions, TextSampling, draw, scale_progress
from nextscale.model.transformer.session import Session
from nextscale.model.transformer.writer import Request, Writer, has_images

Decode = Callable[[Tensor, ScaleSchedule], Tensor]
Progress = Callable[[int, int, str], None]
"""Called with the number done, the maximum, and the unit: `scales` of images, or `tokens` of text."""

_BRANCHES: tuple[Branch, ...] = ("everything", "images", "nothing")


@dataclass(frozen=True)
class GeneratedImages:
    """Codes [B, N] and the pictures [B, 3, height, width] in [-1, 1] they decode to."""

    indices_BN: Tensor
    images_BCHW: Tensor


def generate_images(
    model: NextScaleTransformer,
    decode: Decode,
    prompts: Sequence[Sequence[int]],
    schedule: ScaleSchedule,
    sampling: SamplingOptions,
    seeds: Sequence[int],
    progress: Progress | None = None,
) -> GeneratedImages:
    """Sample one image per prompt.

    Args:
        decode: codes [B, N] of a schedule to images, such as `ImageTokenizer.decode`.
        prompts: text ids, without `<boi>`; may be empty.
        seeds: one per prompt.
        progress: called after every scale.

    Raises:
        ValueError: a prompt is longer than the model's context.
        FloatingPointError: the model's logits are not finite.
    """
    indices_BN = generate_indices(model, prompts, schedule, sampling, seeds, progress)
    with torch.no_grad():
        return GeneratedImages(indices_BN, decode(indices_BN, schedule))


def generate_indices(
    model: NextScaleTransformer,
    prompts: Sequence[Sequence[int]],
    schedule: ScaleSchedule,
    sampling: SamplingOptions,
    seeds: Sequence[int],
    progress: Progress | None = None,
) -> Tensor:
    """Sample the codes of one image per prompt: [B, N]. See `generate_images`."""
    if not prompts or len(prompts) != len(seeds):
        raise ValueError(f"{len(prompts)} prompts with {len(seeds)} seeds")
    requests = [
        Request(context=(TextPart(prompt, loss=False),), schedule=schedule, seed=seed)
        for prompt, seed in zip(prompts, seeds, strict=True)
    ]
    written = generate(model, requests, sampling, progress=progress)
    images = [part for parts in written for part in parts if isinstance(part, ImagePart)]
    return torch.from_numpy(np.stack([image.targets for image in images])).to(model.lm_head.weight.device)


@torch.no_grad()
@without_cudnn_attention()
def generate(
    model: NextScaleTransformer,
    requests: Sequence[Request],
    sampling: SamplingOptions | None = None,
    text: TextSampling | None = None,
    progress: Progress | None = None,
    watch: Callable[[Sequence[Writer]], None] | None = None,
) -> list[tuple[Part, ...]]:
    """Continue documents.

    Args:
        progress: called after every scale of images and every text id, with the totals over all requests.
        watch: called with the documents in progress, one for each request, whenever all have taken a step.
            It may abandon one by setting `finished`.

    Returns:
        The continuation of each request's document: text and images in order.

    Raises:
        ValueError: a document would be longer than the model's context.
        FloatingPointError: the model's logits are not finite.
    """
    sampling, text = sampling or SamplingOptions(), text or TextSampling()
    capacity = max(request.capacity(model.config) for request in requests)
    branches = _branches(requests, sampling)
    rows = len(branches) * len(requests)
    session = Session(model, rows, capacity)
    coarse = None
    if scales := model.config.prefix_scales:
        # The adapter that draws the first scales also reads what comes before.
        finer = min(sum(r.schedule.lengths[scales:]) if r.schedule else 0 for r in requests)
        coarse = Session(model, rows, capacity - finer)
    writers = [
        # Rows of a branch are adjacent, so that they go through attention together.
        Writer(request, {branch: i * len(requests) + number for i, branch in enumerate(branches)})
        for number, request in enumerate(requests)
    ]
    most_tokens = sum(request.most_tokens for request in requests)
    most_scales = sum(request.most_scales for request in requests)
    _read_contexts(session, writers)
    while pending := [writer for writer in writers if not writer.finished]:
        steps: dict[tuple[object, ...], list[Writer]] = {}
        for writer in pending:
            steps.setdefault(writer.kind, []).append(writer)
        for together in steps.values():
            if together[0].image is None:
                _write_token(session, together, text)
                done = (sum(writer.tokens_done for writer in writers), most_tokens, "tokens")
            else:
                _write_scale(session, coarse, together, sampling, text)
                done = (sum(writer.scales_done for writer in writers), most_scales, "scales")
            if progress:
                progress(*done)
        if watch:
            watch(writers)
    return [tuple(writer.parts) for writer in writers]


def _branches(requests: Sequence[Request], sampling: SamplingOptions) -> list[Branch]:
    """The branches with a nonzero weight at any scale of any image."""
    found: set[Branch] = {"everything"}
    for request in requests:
        scales = len(request.schedule.grids) if request.schedule else 0
        reads_images = has_images(request.context) or (request.until_end and request.images > 1)
        for scale in range(1, scales + 1):
            found |= sampling.branch_weights(scale, scales, reads_images).keys()
    return [branch for branch in _BRANCHES if branch in found]


def _read_contexts(session: Session, writers: Sequence[Writer]) -> None:
    """Fill the rows that see everything, and those that see the images of a context."""
    contexts = [
        (writer, branch, writer.request.seen_by(branch))
        for branch in _BRANCHES[:2]
        for writer in writers
        if branch in writer.rows
    ]
    known = [entry for entry in contexts if position_count(entry[2], session.model.config.context_mode)]
    if known:
        rows = [writer.rows[branch] for writer, branch, _ in known]
        hidden_BE = session.read(rows, [parts for _, _, parts in known])
        for (writer, branch, _), hidden_E in zip(known, hidden_BE, strict=True):
            if branch == "everything":
                writer.hidden_E = hidden_E
    if any(writer.hidden_E is None and writer.image is None for writer in writers):
        raise ValueError("there is nothing to continue: give a prompt or an image")


def _write_token(session: Session, writers: Sequence[Writer], text: TextSampling) -> None:
    """Draw the next text id or `<boi>` of documents, and feed it to the model."""
    config = session.model.config
    for writer in writers:
        if not writer.text_left:
            writer.end_text()
    ready = [writer for writer in writers if writer.text_left]
    if not ready:
        return
    logits_BW = session.model.text_logits(torch.stack([writer.hidden for writer in ready]))
    finite = _finite(logits_BW)
    for writer, logits_W in zip(ready, logits_BW, strict=True):
        if not writer.images_left:
            logits_W[-1].fill_(-torch.inf)
    if text.ids is not None:
        logits_BW[:, text.ids : -1].fill_(-torch.inf)
    generators = [writer.generator for writer in ready]
    drawn_B1 = draw(logits_BW[:, None], text.temperature, text.top_k, text.top_p, generators)
    continuing = [
        writer
        for writer, token in zip(ready, _receive(drawn_B1, finite, "for text")[:, 0].tolist(), strict=True)
        if writer.take_id(token, (config.end_id, text.end_id), boi=config.text_vocabulary)
    ]
    if continuing:
        rows = [writer.rows["everything"] for writer in continuing]
        hidden_BE = session.append_text(rows, [writer.ids[-1] for writer in continuing])
        for writer, hidden_E in zip(continuing, hidden_BE, strict=True):
            writer.hidden_E = hidden_E


def _write_scale(
    session: Session,
    coarse: Session | None,
    writers: Sequence[Writer],
    sampling: SamplingOptions,
    text: TextSampling,
) -> None:
    """Draw the codes of one scale for images that are at the same scale; after the last, go on or end."""
    image = writers[0].image
    assert image is not None
    schedule, scale, scales = image.schedule, image.scale, len(image.schedule.grids)
    if scale == 1:
        _restart_unconditional(session, writers)
    logits_BLV = _guided_logits(session, writers, schedule, scale, sampling)
    if coarse is not None and scale <= session.model.config.prefix_scales:
        with adapted(session.model):
            if scale == 1:
                _read_adapted(coarse, writers)
            logits_BLV = _guided_logits(coarse, writers, schedule, scale, sampling)
    finite = _finite(logits_BLV)
    temperature = sampling.temperature_at(scale_progress(scale, scales))
    generators = [writer.generator for writer in writers]
    drawn_BL = draw(logits_BLV, temperature, sampling.top_k, sampling.top_p, generators)
    codes_BL = _receive(drawn_BL, finite, f"at scale {scale}")
    for writer, codes_L, logits_LV in zip(writers, codes_BL, logits_BLV, strict=True):
        writer.take_codes(codes_L, logits_LV, temperature)
    continuing = [writer for writer in writers if scale == scales and not writer.finished]
    if continuing:
        rows = [writer.rows["everything"] for writer in continuing]
        others = [writer.rows["images"] for writer in continuing if "images" in writer.rows]
        hidden_RE = session.end_image([*rows, *others], schedule)
        for writer, hidden_E in zip(continuing, hidden_RE[: len(rows)], strict=True):
            writer.hidden_E = hidden_E
            drawn = writer.parts[-1]
            assert isinstance(drawn, ImagePart)
            for row in writer.rows.values():  # the one that sees nothing is cleared before the next image
                session.set_source(row, drawn)
        if session.model.config.read_again:
            _read_again(session, continuing, schedule, text)


def _restart_unconditional(session: Session, writers: Sequence[Writer]) -> None:
    """Before an image, empty the rows that see nothing, except for their negative prompts."""
    rows = {w.rows["nothing"]: w.request.seen_by("nothing") for w in writers if "nothing" in w.rows}
    session.clear(list(rows))
    if negatives := {row: parts for row, parts in rows.items() if parts}:
        session.read(list(negatives), list(negatives.values()))


def _read_adapted(coarse: Session, writers: Sequence[Writer]) -> None:
    """Start rows anew with all that comes before the next image, read with the adapter."""
    coarse.clear([row for writer in writers for row in writer.rows.values()])
    _restart_unconditional(coarse, writers)
    known: dict[int, list[Part]] = {}
    for writer in writers:
        read = writer.read_so_far(coarse.model.config)
        known[writer.rows["everything"]] = read
        if "images" in writer.rows:
            written = (part for part in read[len(writer.request.context) :] if isinstance(part, ImagePart))
            known[writer.rows["images"]] = [*writer.request.seen_by("images"), *written]
    known = {row: parts for row, parts in sorted(known.items()) if parts}
    if known:
        coarse.read(list(known), list(known.values()))


def _read_again(
    session: Session, writers: Sequence[Writer], schedule: ScaleSchedule, text: TextSampling
) -> None:
    """After an image, end the documents that are complete; the others go on, and read the image whole."""
    config = session.model.config
    logits_BW = session.model.text_logits(torch.stack([writer.hidden for writer in writers]))
    end_id = config.end_id if text.end_id is None else text.end_id
    logits_B12 = logits_BW[:, None, [end_id, config.text_vocabulary]]
    generators = [writer.generator for writer in writers]
    drawn_B1 = draw(logits_B12, text.temperature, text.top_k, text.top_p, generators)
    for writer, goes_on in zip(
        writers, _receive(drawn_B1, _finite(logits_B12), "after an image"), strict=True
    ):
        writer.finished = not goes_on
    rows = {
        row: w for w in writers for branch, row in w.rows.items() if branch != "nothing" and not w.finished
    }
    if not rows:
        return
    codes_RN = torch.stack([writer.written for _, writer in sorted(rows.items(), key=itemgetter(0))])
    hidden_RE = session.read_images(sorted(rows), codes_RN, schedule)
    for row, hidden_E in zip(sorted(rows), hidden_RE, strict=True):
        if row == rows[row].rows["everything"]:
            rows[row].hidden_E = hidden_E


def _guided_logits(
    session: Session,
    writers: Sequence[Writer],
    schedule: ScaleSchedule,
    scale: int,
    sampling: SamplingOptions,
) -> Tensor:
    """Logits of a scale, mixed from the weighted branches: [B, L, V]."""
    scales = len(schedule.grids)
    weights = [sampling.branch_weights(scale, scales, writer.reads_images) for writer in writers]
    # Rows that see only images are fed even with zero weight if later images of the document may use them.
    kept = [w.request.until_end and "images" in w.rows for w in writers]
    fed = [
        (branch, number)
        for branch in _BRANCHES
        for number in range(len(writers))
        if branch in weights[number] or (branch == "images" and kept[number])
    ]
    rows = [writers[number].rows[branch] for branch, number in fed]
    codes_RN = torch.stack([writers[number].codes for _, number in fed])
    logits_RLV = session.scale_logits(rows, codes_RN, schedule, scale).float()
    mixed_BLV = torch.zeros_like(logits_RLV[: len(writers)])
    for (branch, number), logits_LV in zip(fed, logits_RLV, strict=True):
        mixed_BLV[number].add_(logits_LV * weights[number].get(branch, 0.0))
    return mixed_BLV


def _finite(logits: Tensor) -> Tensor:
    """Whether all logits are finite, as a scalar. Finding the extremes is much faster than checking each."""
    return torch.stack(logits.aminmax()).isfinite().all()


def _receive(drawn_BL: Tensor, finite: Tensor, where: str) -> Tensor:
    """Copy drawn ids to the CPU, and check there that the logits were finite.

    This is the only time in a step that the CPU waits for a GPU, which is idle until it gets new work.
    """
    drawn_BL = drawn_BL.where(finite, -1).cpu()
    if drawn_BL.min() < 0:
        raise FloatingPointError(f"the model's logits are not finite {where}; has training diverged?")
    return drawn_BL
