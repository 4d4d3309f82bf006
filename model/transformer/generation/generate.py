"""Generate documents with one key-value cache: text token by token, and images scale by scale.

A request defines the context and what to generate: an image, a text, a text followed by an image (a chain of
thought), or interleaved text and images until the end token. Requests at the same kind of step go through the
model together. Each request has its own random generator, so a seed gives the same document alone and in any
batch, up to rounding in batched products.

Classifier-free guidance uses up to three rows of the cache per document, one for each branch. The branch
`everything` sees the whole document, `images` sees only its images, and `nothing` is unconditional. The last
two also see a negative prompt, if there is one.

Shapes: B documents, R rows, L codes of a scale, P codes of one of its passes, N codes so far, V codes, W ids
allowed in text, E hidden width, C x H x W features of an image.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.device_codes import report_divergence, take_scale
from nextscale.model.transformer.generation.guided_sampling import Drawn, GuidedStates, draw_scale
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling, _uniforms, draw
from nextscale.model.transformer.generation.sampling_options import Branch, scale_progress
from nextscale.model.transformer.generation.session import Session
from nextscale.model.transformer.generation.writer import Request, UnfinishedImage, Writer, has_images
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.network.attention import without_cudnn_attention
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, position_count
from nextscale.model.transformer.sequence.passes import Indices, list_pass_cells

Progress = Callable[[int, int, str], None]
"""A progress callback. It gets the number done, the maximum, and the unit (`scales` or `tokens`)."""

_BRANCHES: tuple[Branch, ...] = ("everything", "images", "nothing")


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
    # A watcher and a request's constraints need the codes on the CPU after every step.
    stays = device.type == "cuda" and not watch and not any(one.revise or len(one.prefix) for one in requests)
    writers = [
        # Rows of a branch are adjacent, so that they go through attention together.
        Writer(
            request,
            {branch: i * len(requests) + number for i, branch in enumerate(branches)},
            skipped_scales=_skipped_scales(request, sampling),
            codes_device=device if stays else "cpu",
        )
        for number, request in enumerate(requests)
    ]
    _write_all(model, writers, sampling, text, progress, watch)
    if watch:  # The cache is freed by now, which leaves memory for a watcher that decodes images.
        watch(writers)
    return [tuple(writer.parts) for writer in writers]


def _write_all(
    model: NextScaleTransformer,
    writers: Sequence[Writer],
    sampling: SamplingOptions,
    text: TextSampling,
    progress: Progress | None,
    watch: Callable[[Sequence[Writer]], None] | None,
) -> None:
    """Generate step by step until all documents are finished, calling `watch` after all but the last step."""
    rows, config = sum(len(writer.rows) for writer in writers), model.config
    session = Session(model, rows, max(_capacity(writer, config, writer.scales) for writer in writers))
    coarse = None
    if config.prefix_scales:
        # The adapter for the first scales also processes the context, so it needs its own cache.
        capacity = max(_capacity(writer, config, config.prefix_scales) for writer in writers)
        coarse = Session(model, rows, capacity, records=True)
    most_tokens = sum(writer.request.most_tokens for writer in writers)
    most_scales = sum(writer.request.most_scales - writer.skipped_scales for writer in writers)
    # Small operations cost less in inference mode. Callbacks stay outside; on GPUs it is untested.
    mode = torch.inference_mode if session.device.type == "cpu" else torch.no_grad
    with mode():
        _read_contexts(session, writers)
    while pending := [writer for writer in writers if not writer.finished]:
        steps: dict[tuple[object, ...], list[Writer]] = {}
        for writer in pending:
            steps.setdefault(writer.kind, []).append(writer)
        for together in steps.values():
            if together[0].image is None:
                with mode():
                    _write_token(session, together, text)
                done = (sum(writer.tokens_done for writer in writers), most_tokens, "tokens")
            else:
                with mode():
                    _write_scale(session, coarse, together, sampling, text)
                done = (sum(writer.scales_done for writer in writers), most_scales, "scales")
            if progress:
                progress(*done)
        if watch and not all(writer.finished for writer in writers):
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
        reads_images = has_images(request.context) or (request.until_end and request.images > 1)
        for scale in range(1, scales + 1):
            found |= sampling.branch_weights(scale, scales, reads_images).keys()
    return [branch for branch in _BRANCHES if branch in found]


def _read_contexts(session: Session, writers: Sequence[Writer]) -> None:
    """Prefill the key-value cache with each request's context, and store its last hidden state in its writer.

    This fills the fully conditioned and the image-only branch of guidance, but not the unconditional branch.
    """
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
    """Sample the next text token or `<boi>` for each document, and feed the text tokens to the model."""
    config = session.model.config
    for writer in writers:
        if not writer.text_left:
            writer.end_text()
    ready = [writer for writer in writers if writer.text_left]
    if not ready:
        return
    logits_BW = session.model.text_logits(torch.stack([writer.hidden for writer in ready]))
    finite = _all_finite(logits_BW)
    is_full_B = copy_to_device(torch.tensor([not writer.images_left for writer in ready]), session.device)
    logits_BW[:, -1].masked_fill_(is_full_B, -torch.inf)
    if text.ids is not None:
        logits_BW[:, text.ids : -1].fill_(-torch.inf)
    generators = [writer.generator for writer in ready]
    drawn_B1 = draw(logits_BW[:, None], text.temperature, text.top_k, text.top_p, generators)
    continuing = [
        writer
        for writer, token in zip(
            ready, _copy_ids_to_cpu(drawn_B1, finite, "for text")[:, 0].tolist(), strict=True
        )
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
    """Sample the next scale for documents whose images are all at the same scale.

    After the last scale, documents that continue get their `<eoi>`.
    """
    image = writers[0].image
    assert image is not None
    schedule, scale, scales = image.schedule, image.scale, len(image.schedule.grids)
    if scale == 1:
        _restart_unconditional(session, writers)
    elif session.model.visual.accumulated:
        _add_last_scale(session, [writer.image for writer in writers if writer.image])
    temperature = sampling.temperature_at(scale_progress(scale, scales))
    if coarse is not None and scale <= session.model.config.prefix_scales:
        with adapted(session.model):
            if scale == 1:
                _read_adapted(coarse, writers)
            drawn = _draw_passes(coarse, writers, temperature, sampling)
        _cache_scale(session, coarse, writers, drawn.codes_BL, sampling)
    else:
        drawn = _draw_passes(session, writers, temperature, sampling)
    codes_BL, logits_BLV = drawn.codes_BL, drawn.logits_BLV
    if codes_BL.is_cuda:
        take_scale(writers, codes_BL, _are_finite(drawn.extremes), logits_BLV, temperature)
    else:
        for number, (writer, codes_L) in enumerate(zip(writers, codes_BL, strict=True)):
            writer.take_codes(codes_L, None if logits_BLV is None else logits_BLV[number], temperature)
    continuing = [writer for writer in writers if scale == scales and not writer.finished]
    if continuing:
        rows = [writer.rows["everything"] for writer in continuing]
        others = [writer.rows["images"] for writer in continuing if "images" in writer.rows]
        hidden_RE = session.end_image([*rows, *others], schedule)
        sources: dict[int, ImagePart] = {}
        for writer, hidden_E in zip(continuing, hidden_RE[: len(rows)], strict=True):
            writer.hidden_E = hidden_E
            written = writer.parts[-1]
            assert isinstance(written, ImagePart)
            # This includes the unconditional row, which is cleared before the next image.
            sources |= dict.fromkeys(writer.rows.values(), written)
        session.set_sources(sources)
        if session.model.config.read_again:
            _read_again(session, continuing, schedule, text)


def _draw_passes(
    session: Session,
    writers: Sequence[Writer],
    temperature: float,
    sampling: SamplingOptions,
) -> Drawn:
    """Sample the codes [B, L] of each image's next scale, one group of cells (a pass) after another.

    The codes are on the device of the images' earlier codes. The result has the logits [B, L, V] only if a
    request wants this scale's log-probabilities.
    """
    image, config = writers[0].image, session.model.config
    assert image is not None
    schedule, scale = image.schedule, image.scale
    length, passes = schedule.lengths[scale - 1], list_pass_cells(schedule.grids[scale - 1], config.passes)
    uniforms_BL = _uniforms([writer.generator for writer in writers], length, torch.device("cpu"))
    order_L, counts = np.concatenate(passes), list(map(len, passes))
    uniforms = torch.split(copy_to_device(uniforms_BL[:, order_L], session.device), counts, dim=1)
    is_scored = any(scale <= writer.request.scored_scales for writer in writers)
    codes_BL, logits, extremes = image.codes_N.new_zeros(len(writers), length), [], []
    places = torch.split(copy_to_device(torch.from_numpy(order_L), codes_BL.device), counts)
    run_pass = _prepare_guided_scale(session, writers, schedule, scale, sampling)
    for number, cells in enumerate(passes):
        known_BL = codes_BL
        # Condition on the codes after the request's constraints, not on the raw samples.
        if number and not codes_BL.is_cuda:
            known_BL = torch.stack([w.constrain_codes(one) for w, one in zip(writers, codes_BL, strict=True)])
        states = run_pass(cells, known_BL)
        drawn = draw_scale(session.model, states, uniforms[number], temperature, sampling, is_scored)
        codes_BP = drawn.codes_BL
        if not codes_BL.is_cuda:
            codes_BP = _copy_ids_to_cpu(codes_BP, _are_finite(drawn.extremes), f"at scale {scale}")
        codes_BL[:, places[number]] = codes_BP
        extremes += drawn.extremes
        logits += [] if drawn.logits_BLV is None else [drawn.logits_BLV]
    if len(logits) <= 1:
        return Drawn(codes_BL, extremes, logits[0] if logits else None)
    by_cell_L = copy_to_device(torch.from_numpy(np.argsort(order_L)), session.device)
    return Drawn(codes_BL, extremes, torch.cat(logits, dim=1)[:, by_cell_L])


def _cache_scale(
    session: Session, coarse: Session, writers: Sequence[Writer], codes_BL: Tensor, sampling: SamplingOptions
) -> None:
    """Add a scale that the adapter has sampled to the cache of the unadapted model, unless nothing reads it.

    A GPU adds all of the adapter's scales in one masked call, after the last of them. On a CPU, that would
    round differently, and so change the images of existing seeds.
    """
    image, config = writers[0].image, session.model.config
    assert image is not None
    if all(writer.scales <= config.prefix_scales and not writer.request.until_end for writer in writers):
        return
    if session.device.type == "cuda":
        if image.scale == min(config.prefix_scales, len(image.schedule.grids)):
            session.catch_up(coarse)
        return
    run_pass = _prepare_guided_scale(session, writers, image.schedule, image.scale, sampling)
    known_BL = torch.stack([w.constrain_codes(one) for w, one in zip(writers, codes_BL, strict=True)])
    for cells in list_pass_cells(image.schedule.grids[image.scale - 1], config.passes):
        run_pass(cells, known_BL)


def _restart_unconditional(session: Session, writers: Sequence[Writer]) -> None:
    """Clear the key-value cache of each document's unconditional guidance branch before a new image.

    If the request has a negative prompt, that branch is then prefilled with it.
    """
    rows = {w.rows["nothing"]: w.request.seen_by("nothing") for w in writers if "nothing" in w.rows}
    session.clear(list(rows))
    if negatives := {row: parts for row, parts in rows.items() if parts}:
        session.read(list(negatives), list(negatives.values()))


def _read_adapted(coarse: Session, writers: Sequence[Writer]) -> None:
    """Refill the key-value cache `coarse` with everything that precedes the next image in each document.

    This second cache serves the first scales, which are generated with a low-rank adapter switched on.
    """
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
    """Sample whether each document ends after its new image, and if not, append that image again as context.

    The copy lets the rest of the document see the image's finest codes.
    """
    config = session.model.config
    logits_BW = session.model.text_logits(torch.stack([writer.hidden for writer in writers]))
    end_id = config.end_id if text.end_id is None else text.end_id
    logits_B12 = logits_BW[:, None, [end_id, config.text_vocabulary]]
    generators = [writer.generator for writer in writers]
    drawn_B1 = draw(logits_B12, text.temperature, text.top_k, text.top_p, generators)
    for writer, goes_on in zip(
        writers, _copy_ids_to_cpu(drawn_B1, _all_finite(logits_B12), "after an image"), strict=True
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


def _prepare_guided_scale(
    session: Session,
    writers: Sequence[Writer],
    schedule: ScaleSchedule,
    scale: int,
    sampling: SamplingOptions,
) -> Callable[[Indices, Tensor], GuidedStates]:
    """Compute a scale's inputs in each guidance branch, and return a function that runs one of its passes.

    The function takes the cells of the pass and the scale's codes so far [B, L], and returns the hidden
    states of those cells. A branch is run if it has a weight at this or a later scale.
    """
    scales = len(schedule.grids)
    ahead = {
        reads_images: [sampling.branch_weights(one, scales, reads_images) for one in range(scale, scales + 1)]
        for reads_images in {writer.reads_images for writer in writers}
    }
    fed = [
        (branch, number, writer)
        for branch in _BRANCHES
        for number, writer in enumerate(writers)
        # Later images of a document may use the row that sees only images.
        if any(branch in weights for weights in ahead[writer.reads_images])
        or (branch == "images" and writer.request.until_end and branch in writer.rows)
    ]
    rows = [writer.rows[branch] for branch, _, writer in fed]
    codes_RN = torch.stack([writer.codes for *_, writer in fed])
    sums = [w.image.sum_CHW for *_, w in fed if w.image and w.image.sum_CHW is not None]
    prepared = session.prepare_scale(rows, codes_RN, schedule, scale, torch.stack(sums) if sums else None)
    documents = [number for _, number, _ in fed]
    weights = [ahead[writer.reads_images][0].get(branch, 0.0) for branch, _, writer in fed]
    owners_R: slice | Tensor = slice(None)
    if documents != list(range(len(writers))):
        owners_R = copy_to_device(torch.tensor(documents), codes_RN.device)

    def run_pass(cells: Indices, codes_BL: Tensor) -> GuidedStates:
        return GuidedStates(session.append_pass(prepared, cells, codes_BL[owners_R]), documents, weights)

    return run_pass


def _add_last_scale(session: Session, images: Sequence[UnfinishedImage]) -> None:
    """Add the last generated scale to each image's running sum of features, once for all its rows."""
    codes_BN = copy_to_device(torch.stack([image.codes_N for image in images]), session.device)
    added_BCHW = session.model.visual.contribution(codes_BN, images[0].schedule, images[0].scale - 1)
    sums = [image.sum_CHW for image in images if image.sum_CHW is not None]
    for image, sum_CHW in zip(images, torch.stack(sums) + added_BCHW if sums else added_BCHW, strict=True):
        image.sum_CHW = sum_CHW


def _all_finite(logits: Tensor) -> Tensor:
    """Return a scalar tensor that says whether all logits are finite, checking only their extremes."""
    return _are_finite(list(logits.aminmax()))


def _are_finite(scalars: list[Tensor]) -> Tensor:
    return torch.stack(scalars).isfinite().all()


def _copy_ids_to_cpu(drawn_BL: Tensor, finite: Tensor, where: str) -> Tensor:
    """Copy sampled ids to the CPU, and raise FloatingPointError if their logits were not finite.

    This is the only time in a step that the CPU waits for a GPU, which is then idle until it gets new work.
    """
    drawn_BL = drawn_BL.where(finite, -1).cpu()
    if drawn_BL.min() < 0:
        raise report_divergence(where)
    return drawn_BL
