"""Generate documents with one key-value cache: text token by token, and images scale by scale.

A request defines the context and what to generate: an image, a text, a text followed by an image (a chain of
thought), or interleaved text and images until the end token. Requests at the same kind of step go through the
model together. Each request has its own random generator, so a seed gives the same document alone and in any
batch, up to rounding in batched products.

Classifier-free guidance uses up to three rows of the cache per document, one for each branch. The branch
`everything` sees the whole document, `images` sees only its images, and `nothing` is unconditional. The last
two also see a negative prompt, if there is one.

This file decides which step comes next. `session.py` prepares the steps, `steps.py` computes them, and
`replay.py` replays them as CUDA graphs. The CPU waits for the device only for a finished image, and for text
every few tokens.

Shapes: B documents, L codes of a scale, N codes so far, K tokens sampled in a row, E hidden width.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device, copy_together
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.replay import Workspace, borrow_workspace
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling, pick
from nextscale.model.transformer.generation.sampling_options import Branch, scale_progress
from nextscale.model.transformer.generation.session import Session
from nextscale.model.transformer.generation.steps import NOT_FINITE, ScalePlan, pick_token
from nextscale.model.transformer.generation.writer import Request, Writer, has_images
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.attention import without_cudnn_attention
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, position_count

Progress = Callable[[int, int, str], None]
"""A progress callback. It gets the number done, the maximum, and the unit (`scales` or `tokens`)."""

_BRANCHES: tuple[Branch, ...] = ("everything", "images", "nothing")

TOKENS_AHEAD = {"cpu": 1, "cuda": 8}
"""The number of text tokens that a device samples before the CPU looks at them, by device type.

Tokens after the end of a text are wasted, but a GPU is idle while the CPU looks. The result is the same.
"""


def generate_indices(
    model: NextScaleTransformer,
    prompts: Sequence[Sequence[int]],
    schedule: ScaleSchedule,
    sampling: SamplingOptions,
    seeds: Sequence[int],
    progress: Progress | None = None,
) -> Tensor:
    """Sample the codes of one image per prompt: [B, N], with 0 in skipped scales.

    Args:
        prompts: the text ids of each prompt, without `<boi>`. A prompt may be empty.
        seeds: one random seed per prompt.
        progress: a callback that is called after every scale.

    Raises:
        ValueError: a prompt is longer than the model's context.
        FloatingPointError: the model's logits are not finite.
    """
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
    """Generate the text and images that continue each request's context, as one batch.

    Args:
        progress: a callback for after every scale and every text token, with the totals over all requests.
        watch: a callback that gets the documents in progress, one per request, whenever all have taken a
            step. It may cancel a document by setting its `finished`.

    Returns:
        The continuation of each request's document: text and images in order.

    Raises:
        ValueError: a document would be longer than the model's context, or too many scales are skipped.
        FloatingPointError: the model's logits are not finite.
    """
    sampling = sampling or SamplingOptions()
    text = text or TextSampling(sampling.temperature_of_text)
    branches, device = _branches(requests, sampling), model.visual_head.weight.device
    writers = [
        # Rows of a branch are adjacent, so that they go through attention together.
        Writer(
            request,
            {branch: i * len(requests) + number for i, branch in enumerate(branches)},
            device,
            skipped_scales=_skipped_scales(request, sampling),
        )
        for number, request in enumerate(requests)
    ]
    if any(one.text_first and not position_count(one.context, model.config.context_mode) for one in requests):
        raise ValueError("there is nothing to continue: give a prompt or an image")
    with borrow_workspace(model) as workspace:
        _write_all(_Batch.start(model, workspace, writers, sampling, text), writers, progress, watch)
    del workspace
    if watch:  # A large cache is freed by now, which leaves memory for a watcher that decodes images.
        watch(writers)
    return [tuple(writer.parts) for writer in writers]


@dataclass
class _Batch:
    """The caches and options that the documents of one call share."""

    session: Session
    coarse: Session | None
    """The session for the first scales, if the model has an adapter. That also changes the context's keys."""
    sampling: SamplingOptions
    text: TextSampling
    unchecked: list[tuple[int, Tensor]] = field(default_factory=list)
    """The scales that have not been checked yet, each with a number that is finite if its logits were."""

    @classmethod
    def start(
        cls,
        model: NextScaleTransformer,
        workspace: Workspace,
        writers: Sequence[Writer],
        sampling: SamplingOptions,
        text: TextSampling,
    ) -> _Batch:
        rows, config = sum(len(writer.rows) for writer in writers), model.config
        with torch.inference_mode():
            session = Session(model, workspace, rows, max(_capacity(w, config, w.scales) for w in writers))
            coarse = None
            if config.prefix_scales:
                capacity = max(_capacity(writer, config, config.prefix_scales) for writer in writers)
                coarse = Session(model, workspace, rows, capacity, is_adapted=True)
        return cls(session, coarse, sampling, text)

    def require_finite(self) -> None:
        """Wait for the sampled scales, and raise FloatingPointError if their logits were not finite."""
        if self.unchecked:
            scales, totals = zip(*self.unchecked, strict=True)
            self.unchecked.clear()
            if not (are_finite := torch.stack(totals).cpu().isfinite()).all():
                raise _report_divergence(f"at scale {scales[int(are_finite.int().argmin())]}")


def _write_all(
    batch: _Batch,
    writers: Sequence[Writer],
    progress: Progress | None,
    watch: Callable[[Sequence[Writer]], None] | None,
) -> None:
    """Generate step by step until all documents are finished, calling `watch` after all but the last step."""
    most_tokens = sum(writer.request.most_tokens for writer in writers)
    most_scales = sum(writer.request.most_scales - writer.skipped_scales for writer in writers)
    reads_source = "source" in batch.session.model.config.extra_inputs
    while pending := [writer for writer in writers if not writer.finished]:
        kinds: dict[tuple[object, ...], list[Writer]] = {}
        for writer in pending:
            source = reads_source and writer.image and writer.source
            kinds.setdefault((*writer.kind, source.schedule if source else None), []).append(writer)
        for together in kinds.values():
            is_text = together[0].image is None
            with torch.inference_mode():  # Small operations cost less in this mode. Callbacks stay outside.
                (_write_token if is_text else _write_scale)(batch, together)
            if progress and is_text:
                progress(sum(writer.tokens_done for writer in writers), most_tokens, "tokens")
            elif progress:
                progress(sum(writer.scales_done for writer in writers), most_scales, "scales")
        if watch and not all(writer.finished for writer in writers):
            batch.require_finite()
            watch(writers)


def _skipped_scales(request: Request, sampling: SamplingOptions) -> int:
    """Return the number of finest scales to skip in a request's image.

    It is 0 if the document may continue, because no model has learnt to continue after an incomplete image.
    """
    if request.until_end or not (request.images and request.schedule and sampling.skipped_scales):
        return 0
    most = len(request.schedule.grids) - max(1, request.scored_scales)
    if sampling.skipped_scales > most:
        raise ValueError(
            f"skipped_scales is {sampling.skipped_scales}, but at most {max(0, most)} can be skipped"
        )
    return sampling.skipped_scales


def _capacity(writer: Writer, config: TransformerConfig, scales: int) -> int:
    """Return the maximum cache length of a document whose last image has only its first `scales` scales."""
    request = writer.request
    finer = request.schedule.lengths[scales:] if request.schedule and request.images else ()
    return request.capacity(config) - sum(finer)


def _branches(requests: Sequence[Request], sampling: SamplingOptions) -> list[Branch]:
    """Return the branches of classifier-free guidance that must be computed for a batch of requests.

    The fully conditioned branch `everything` is always included. The image-only branch `images` and the
    unconditional branch `nothing` are included if they have a non-zero weight at any scale.
    """
    found: set[Branch] = {"everything"}
    for request in requests:
        scales = len(request.schedule.grids) if request.schedule else 0
        # A document's later images read its earlier ones.
        for reads_images in {
            has := has_images(request.context),
            has or (request.until_end and request.images > 1),
        }:
            for scale in range(1, scales + 1):
                found |= sampling.branch_weights(scale, scales, reads_images).keys()
    return [branch for branch in _BRANCHES if branch in found]


def _write_token(batch: _Batch, writers: Sequence[Writer]) -> None:
    """Give each document its next text token or `<boi>`. Either all of the texts have begun, or none has."""
    config = batch.session.model.config
    for writer in writers:
        if not writer.text_left:
            writer.end_text()
    ready = [writer for writer in writers if writer.text_left]
    if not all(writer.ahead for writer in ready):
        for writer, tokens in zip(ready, _sample_tokens(batch, ready).T.tolist(), strict=True):
            writer.ahead = deque(tokens)
    for writer in ready:
        if (token := writer.ahead.popleft()) == NOT_FINITE:
            raise _report_divergence("for text")
        writer.take_id(token, (config.end_id, batch.text.end_id), boi=config.text_vocabulary)


def _sample_tokens(batch: _Batch, writers: Sequence[Writer]) -> Tensor:
    """Sample the next few tokens [K, B] of some texts, or the first token of texts that have not begun."""
    session, is_full = batch.session, [not writer.images_left for writer in writers]
    if writers[0].ids:
        count = min(
            TOKENS_AHEAD.get(session.device.type, TOKENS_AHEAD["cuda"]), *(w.text_left for w in writers)
        )
        uniforms_KB = torch.stack([writer.peek_uniforms(count) for writer in writers], dim=1)
        texts = {writer.rows["everything"]: writer.ids for writer in writers}
        return session.sample_tokens(texts, is_full, uniforms_KB, batch.text)
    hidden_BE = _read_last_states(session, writers, slice(None))
    on_cpu = torch.tensor(is_full), torch.cat([writer.peek_uniforms(1) for writer in writers])
    return pick_token(session.model, batch.text, hidden_BE, *copy_together(on_cpu, session.device))[None]


def _read_last_states(session: Session, writers: Sequence[Writer], parts: slice) -> Tensor:
    """Read these parts of each document in its fully conditioned row, and return its last state [B, E]."""
    documents = {w.rows["everything"]: w.seen_by("everything", session.model.config)[parts] for w in writers}
    hidden = session.read(documents)
    return torch.stack([hidden[row] for row in documents])


def _write_scale(batch: _Batch, writers: Sequence[Writer]) -> None:
    """Sample the next scale for documents of one kind, and finish the images that are then complete."""
    image, source, config = writers[0].image, writers[0].source, batch.session.model.config
    assert image is not None
    schedule, scale, scales = image.schedule, image.scale, len(image.schedule.grids)
    ahead = [
        batch.sampling.branch_weights(one, scales, source is not None) for one in range(scale, scales + 1)
    ]
    # A branch is run if it has a weight at this or a later scale.
    branches = [branch for branch in _BRANCHES if any(branch in weights for weights in ahead)]
    rows = [writer.rows[branch] for branch in branches for writer in writers]
    session, unadapted = batch.session, None
    if batch.coarse and scale <= config.prefix_scales:
        goes_on = any(writer.scales > config.prefix_scales for writer in writers)
        session, unadapted = batch.coarse, batch.session if goes_on else None
    if scale == 1:
        documents = {w.rows[branch]: w.seen_by(branch, config) for branch in branches for w in writers}
        # The unconditional rows forget the earlier images. The adapter's rows lack their finer scales.
        batch.session.clear([writer.rows["nothing"] for writer in writers if "nothing" in writer.rows])
        if batch.coarse:
            batch.coarse.clear(rows)
        for one in filter(None, (session, unadapted)):
            one.read(documents)
    sources = [w.source for w in writers if w.source] if "source" in config.extra_inputs else []
    length = schedule.lengths[scale - 1]
    plan = ScalePlan(
        schedule,
        scale,
        source=sources[0].schedule if sources else None,
        weights=tuple(ahead[0].get(branch, 0.0) for branch in branches),
        temperature=batch.sampling.temperature_at(scale_progress(scale, scales)),
        sampling=batch.sampling,
        is_scored=any(scale <= writer.request.scored_scales for writer in writers),
        window=session.choose_window(rows, length),
        is_adapted=session is batch.coarse,
    )
    codes_BN = torch.stack([writer.codes for writer in writers])
    uniforms_BL = torch.stack([writer.draw_uniforms(length) for writer in writers])
    constrain = (
        partial(_constrain, writers, codes_BN.cpu()) if any(w.is_constrained for w in writers) else None
    )
    codes_BN, scores_BL, total = session.sample_scale(
        plan, rows, codes_BN, sources, uniforms_BL, constrain, unadapted
    )
    batch.unchecked.append((scale, total))
    for writer, codes_N, scores_L in zip(writers, codes_BN, scores_BL, strict=True):
        writer.take_scale(codes_N, scores_L)
    if complete := [writer for writer in writers if scale == writer.scales]:
        _finish_images(batch, complete)


def _constrain(writers: Sequence[Writer], codes_BN: Tensor, drawn_BL: Tensor) -> Tensor:
    """Apply each request's constraints to the codes that were sampled for its image's next scale."""
    each = zip(writers, codes_BN, drawn_BL.to("cpu", copy=True), strict=True)
    return copy_to_device(
        torch.stack([writer.constrain_codes(*codes) for writer, *codes in each]), drawn_BL.device
    )


def _finish_images(batch: _Batch, writers: Sequence[Writer]) -> None:
    """Copy the codes and log-probabilities of complete images of one size to the CPU, and store them."""
    batch.require_finite()
    scored = [writer.image.log_probabilities for writer in writers if writer.image]
    pieces = [scores_L for one in scored for scores_L in one]
    all_scores = torch.cat(pieces).cpu().numpy() if pieces else np.empty(0, np.float32)
    by_image = np.split(all_scores, np.cumsum([sum(map(len, one)) for one in scored])[:-1])
    codes_BN = torch.stack([writer.codes for writer in writers]).cpu().numpy()
    for writer, codes_N, scores in zip(writers, codes_BN, by_image, strict=True):
        writer.end_image(codes_N, scores)
    continuing = [writer for writer in writers if not writer.finished]
    if continuing and batch.session.model.config.read_again:
        _choose_to_continue(batch, continuing)


def _choose_to_continue(batch: _Batch, writers: Sequence[Writer]) -> None:
    """Sample whether each document ends after its new image, or goes on with that image's copy."""
    model, text = batch.session.model, batch.text
    logits_BW = model.text_logits(_read_last_states(batch.session, writers, slice(-1)))
    end_id = model.config.end_id if text.end_id is None else text.end_id
    logits_B2 = torch.stack([logits_BW[:, end_id], logits_BW[:, -1]], dim=1).cpu()
    if not logits_B2.isfinite().all():
        raise _report_divergence("after an image")
    uniforms_B = torch.cat([writer.draw_uniforms(1) for writer in writers])
    for writer, goes_on in zip(
        writers, pick(logits_B2, uniforms_B, text.temperature, text.top_k, text.top_p), strict=True
    ):
        writer.finished = not goes_on


def _report_divergence(where: str) -> FloatingPointError:
    return FloatingPointError(f"the model's logits are not finite {where}; has training diverged?")
