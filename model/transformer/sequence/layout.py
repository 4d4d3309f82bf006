"""Pack documents into one sequence, and define its attention mask, positions, targets and loss weights.

    [text] <boi> [block 2] ... [block K] <eoi> [text] ...

`<boi>` is the query for scale 1. Block s has one input per code of scale s and predicts these codes at the
same positions, so nothing is shifted inside a block. Text is predicted one position ahead, and the last
position of a document predicts the end token. An image of N tokens takes N + 1 positions. The layout of an
image that is read but not predicted depends on `TransformerConfig.context_mode`. A predicted image may be
followed by a copy of itself, which is only read. For a model with a `begin_id`, that token comes first in
every document.

A *step* is a set of positions that attend to one another: a text token or a block. In a model with `passes`,
each pass of a predicted block is a step, so steps do not grow monotonically within a block. *Time* is the
RoPE position of text, which an image advances by its number of scales plus two.

Shapes: T positions of a pack, I images of one schedule, N tokens of an image, M positions of an image,
P supervised positions, X those that predict text, C those that predict codes, O distillation offsets.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_together
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.sequence.passes import assign_passes
from nextscale.model.transformer.sequence.positions import Positions, grid_positions, text_positions

IGNORED = -100
"""The target id of a position that has no loss."""
BLOCK_INPUT = -1
"""The placeholder token id of a position whose input is image features instead of a token."""
PADDING = -1
"""The document index of the padding positions in a pack."""

Ids = npt.NDArray[np.int64]


@dataclass(frozen=True)
class TextPart:
    """A run of text token ids in a document. If `loss` is False, it is read but not predicted."""

    ids: npt.NDArray[np.integer] | Sequence[int]
    loss: bool = True


@dataclass(frozen=True)
class ImagePart:
    """An image in a document, as the input codes that the model reads and the target codes that it predicts.

    Codes are ordered from coarse to fine. If `loss` is False, the image is only context.
    """

    schedule: ScaleSchedule
    inputs: npt.NDArray[np.integer]
    targets: npt.NDArray[np.integer]
    loss: bool = True
    scales: int | None = None
    """The number of coarsest scales of a predicted image to lay out. None includes all scales."""
    log_probabilities: npt.NDArray[np.float32] | None = None
    """The log-probability with which each of a generated image's first codes was sampled, if requested."""

    def __post_init__(self) -> None:
        if self.scales is not None and not (self.loss and 1 <= self.scales <= len(self.schedule.grids)):
            raise ValueError(
                f"scales is {self.scales}, but must be from 1 to {len(self.schedule.grids)}, "
                "and can be set only for a predicted image"
            )
        if not len(self.inputs) == len(self.targets) == self.schedule.tokens:
            raise ValueError(
                f"{len(self.inputs)} input and {len(self.targets)} target codes for schedule "
                f"{self.schedule.name}, which has {self.schedule.tokens}"
            )


Part = TextPart | ImagePart


@dataclass(frozen=True)
class ImageGroup:
    """The images of a pack that share a schedule and a context mode, so that they can be embedded together.

    It holds their input codes, and their positions in the pack from `<boi>` to `<eoi>`.
    """

    schedule: ScaleSchedule
    mode: ContextMode
    inputs_IN: Tensor
    places_IM: Tensor
    scales: int | None = None
    """The number of coarsest scales that the images include, or None for all scales."""
    source: tuple[ScaleSchedule, Tensor] | None = None
    """The schedule and input codes [I, N] of the image that precedes each image in its document, or None.

    A model with the extra input `source` reads them, for example as the original image of an edit.
    """

    def map_tensors(self, change: Callable[[Tensor], Tensor]) -> ImageGroup:
        """Return a copy of the group in which `change` has been applied to each tensor."""
        source = self.source and (self.source[0], change(self.source[1]))
        return replace(
            self, inputs_IN=change(self.inputs_IN), places_IM=change(self.places_IM), source=source
        )


class SupervisedPositions(NamedTuple):
    """The positions of a pack that have a target, and their split into text and image codes."""

    places_P: Tensor
    text_X: Tensor
    """The indices into `places_P` of the positions that predict a text token or `<boi>`."""
    codes_C: Tensor
    """The indices into `places_P` of the positions that predict an image code."""


@dataclass(frozen=True)
class PackedBatch:
    """The model's input for training: documents packed into one sequence, with positions and targets.

    A position attends to its own document up to its own step. `tokens_T` holds unified ids, and BLOCK_INPUT
    in blocks. `scale_T` is 1 at `<boi>`, s in block s and 0 elsewhere. `targets_T` holds unified ids, or
    IGNORED where nothing is predicted and the weight is 0. `spans` holds the first and one-past-last position
    of every document.
    """

    tokens_T: Tensor
    document_T: Tensor
    step_T: Tensor
    positions_T3: Tensor
    scale_T: Tensor
    targets_T: Tensor
    weights_T: Tensor
    images: tuple[ImageGroup, ...]
    spans: tuple[tuple[int, int], ...]
    offsets_PO: Tensor | None = None
    """Vectors to add to the loss's gradients of the supervised positions' hidden states, for distillation.

    A further column for each separately trained row of the text head belongs to that row's logit.
    """

    @cached_property
    def supervised(self) -> SupervisedPositions:
        """The positions that have a target."""
        places_P = (self.targets_T != IGNORED).nonzero().squeeze(1)
        is_code_P = self.scale_T[places_P] > 0
        return SupervisedPositions(
            places_P, (~is_code_P).nonzero().squeeze(1), is_code_P.nonzero().squeeze(1)
        )

    def to(self, device: torch.device | str) -> PackedBatch:
        """Return a copy of the batch with its tensors on another device. The CPU does not wait for a GPU."""
        device, tensors = torch.device(device), list[Tensor]()

        def collect(tensor: Tensor) -> Tensor:
            tensors.append(tensor)
            return tensor

        # `nonzero` on a GPU would make the CPU wait for its result, so the supervised positions are copied.
        self._map_tensors(collect, with_supervised := device.type == "cuda")
        copies = iter(copy_together(tensors, device))
        return self._map_tensors(lambda _: next(copies), with_supervised)

    def _map_tensors(self, change: Callable[[Tensor], Tensor], with_supervised: bool) -> PackedBatch:
        tensors: dict[str, Any] = {k: change(v) for k, v in vars(self).items() if isinstance(v, Tensor)}
        changed = replace(self, images=tuple(group.map_tensors(change) for group in self.images), **tensors)
        if with_supervised:
            vars(changed)["supervised"] = SupervisedPositions(*map(change, self.supervised))
        return changed


def allowed(document_T: Tensor, step_T: Tensor) -> Tensor:
    """Return a pack's block-causal attention mask [query, key], from each position's document and step.

    A query may attend to the keys of its own document whose step is not later than its own. A step is a set
    of positions that attend to one another, such as a text token or one scale of an image.
    """
    return (document_T[:, None] == document_T) & (step_T <= step_T[:, None])


def image_mode(part: ImagePart, context_mode: ContextMode) -> ContextMode:
    """Return how an image's codes are fed to the model, which depends on whether the image is predicted.

    A predicted image is always `shifted`: each scale's input comes from the coarser scales. An image that is
    only context uses `context_mode`.
    """
    return "shifted" if part.loss else context_mode


def step_lengths(part: Part, context_mode: ContextMode) -> list[int]:
    """Return the sizes of the groups of positions (steps) that attend to one another in a text or an image.

    Each text token and each image marker is a group of one. Each scale that the model gets as input is one
    group, even if it is predicted in several passes.
    """
    if isinstance(part, TextPart):
        return [1] * len(part.ids)
    mode, lengths = image_mode(part, context_mode), part.schedule.lengths
    if mode == "shifted":
        return [*lengths[: part.scales], 1]
    return [1, *(lengths if mode == "native" else lengths[-1:]), 1]


def position_count(parts: Sequence[Part], context_mode: ContextMode) -> int:
    """Return the number of positions that a document takes in a packed sequence."""
    return sum(sum(step_lengths(part, context_mode)) for part in parts)


def with_begin(parts: Sequence[Part], config: TransformerConfig) -> Sequence[Part]:
    """Prepend the model's beginning-of-text token to a document, if the model has one.

    An empty document stays empty. The token is not added twice, since the markers of a dialogue may already
    contain it.
    """
    first = next((part for part in parts if isinstance(part, ImagePart) or len(part.ids)), None)
    if config.begin_id is None or first is None:
        return parts
    if isinstance(first, TextPart) and first.ids[0] == config.begin_id:
        return parts
    return [TextPart([config.begin_id], loss=False), *parts]


def duration(part: Part) -> int:
    """Return how far a part advances the RoPE position: 1 per text token, K + 2 for K image scales."""
    return len(part.ids) if isinstance(part, TextPart) else len(part.schedule.grids) + 2


def scale_weights(schedule: ScaleSchedule, alpha: float) -> npt.NDArray[np.float64]:
    """Return the loss weight of one code at each scale, proportional to the scale's size ** -alpha (eq. 2).

    The weights of all codes of an image sum to its number of codes.
    """
    sizes = np.array(schedule.lengths, np.float64)
    weights = sizes**-alpha
    scaled: npt.NDArray[np.float64] = weights * sizes.sum() / (sizes * weights).sum()
    return scaled


def pack(
    documents: Sequence[Sequence[Part]],
    config: TransformerConfig,
    length: int | None = None,
    alpha: float = 0.0,
) -> PackedBatch:
    """Pack documents into one sequence, padded to `length` positions if given.

    Args:
        alpha: exponent of the scale weights (eq. 2); 0 weights all codes of an image equally.

    Raises:
        ValueError: the documents do not fit, or have no positions, or an id is outside its vocabulary.
    """
    rows = [
        _document(with_begin(parts, config), config, alpha)
        for parts in documents
        if position_count(parts, config.context_mode)
    ]
    starts = np.cumsum([0, *(len(r.tokens) for r in rows)]).tolist()
    used = starts[-1]
    length = used if length is None else length
    if not 0 < used <= length:
        raise ValueError(f"documents with {used} positions in total do not fit a pack of {length}")

    def padded(arrays: Sequence[npt.NDArray[Any]], fill: float) -> Tensor:
        padding = np.full((length - used, *arrays[0].shape[1:]), fill, arrays[0].dtype)
        return torch.from_numpy(np.concatenate([*arrays, padding]))

    numbers = [np.full(len(r.tokens), n, np.int64) for n, r in enumerate(rows)]
    return PackedBatch(
        tokens_T=padded([r.tokens for r in rows], config.end_id),
        document_T=padded(numbers, PADDING),
        step_T=padded([r.step for r in rows], 0),
        positions_T3=padded([r.positions for r in rows], 0),
        scale_T=padded([r.scale for r in rows], 0),
        targets_T=padded([r.targets for r in rows], IGNORED),
        weights_T=padded([r.weights for r in rows], 0),
        images=_group_images([(start, r) for start, r in zip(starts, rows, strict=False)], config),
        spans=tuple(pairwise(starts)),
    )


@dataclass(frozen=True)
class _Row:
    """The token ids, RoPE positions, targets and loss weights of one text, one image or a whole document.

    The arrays have one entry per position. `announced` holds, for each position, the next-token target that
    the position before it must predict. `images` holds the image parts with the positions of their `<boi>`.
    """

    tokens: Ids
    announced: Ids
    step: Ids
    positions: npt.NDArray[np.float32]
    scale: Ids
    targets: Ids
    weights: npt.NDArray[np.float32]
    images: tuple[tuple[int, ImagePart], ...] = ()


def _document(parts: Sequence[Part], config: TransformerConfig, alpha: float) -> _Row:
    """Lay out a document's parts one after the other, and shift the text targets by one position."""
    rows: list[_Row] = []
    images: list[tuple[int, ImagePart]] = []
    at = step = time = 0
    for part, before in zip(parts, [None, *parts], strict=False):
        if isinstance(part, TextPart):
            row = _text_row(part, config, step, time)
        else:
            row = _image_row(part, config, step, time, alpha)
            images.append((at, part))
            # This is the repeated copy of a predicted image, so the document continues.
            if isinstance(before, ImagePart) and before.loss:
                row.announced[0] = config.boi
        rows.append(row)
        at, step = at + len(row.tokens), int(row.step.max(initial=step - 1)) + 1
        time += duration(part)
    names = ("tokens", "announced", "step", "positions", "scale", "targets", "weights")
    joined = _Row(**{n: np.concatenate([getattr(r, n) for r in rows]) for n in names}, images=tuple(images))
    end = config.end_id if parts[-1].loss else IGNORED
    ahead = np.append(joined.announced[1:], end)
    targets = np.where(joined.scale > 0, joined.targets, ahead)
    weights = np.where(targets != IGNORED, joined.weights, 0).astype(np.float32)
    return replace(joined, targets=targets, weights=weights)


def _text_row(part: TextPart, config: TransformerConfig, step: int, time: int) -> _Row:
    ids = np.asarray(part.ids, np.int64)
    _require_below(ids, config.text_vocabulary, "text id")
    none = np.zeros(len(ids), np.int64)
    return _Row(
        tokens=ids,
        announced=ids if part.loss else none + IGNORED,
        step=step + np.arange(len(ids)),
        positions=text_positions(time, len(ids)),
        scale=none,
        targets=none + IGNORED,
        weights=np.ones(len(ids), np.float32),
    )


def _image_row(part: ImagePart, config: TransformerConfig, step: int, time: int, alpha: float) -> _Row:
    """Lay out one image as `<boi>`, its blocks and `<eoi>`, with its target codes."""
    grids = part.schedule.grids
    if len(grids) > config.max_scales:
        raise ValueError(
            f"schedule {part.schedule.name} has {len(grids)} scales, more than {config.max_scales}"
        )
    targets = np.asarray(part.targets, np.int64)
    _require_below(targets, config.codebook_size, "target code")
    _require_below(np.asarray(part.inputs), config.codebook_size, "input code")
    row = _image_layout(part.schedule, part.loss, part.scales, config, time, alpha)
    predicted = row.targets.copy()
    if part.loss:
        predicted[:-1] = targets[: len(predicted) - 1] + config.text_vocabulary
    return replace(row, announced=row.announced.copy(), step=step + row.step, targets=predicted)


@lru_cache(maxsize=64)
def _image_layout(
    schedule: ScaleSchedule,
    loss: bool,
    scales: int | None,
    config: TransformerConfig,
    time: int,
    alpha: float,
) -> _Row:
    """Build and cache an image's layout without its target codes, with steps counted from 0.

    Images share the returned arrays, so callers must not modify them.
    """
    no_codes = np.zeros(schedule.tokens, np.int64)
    part = ImagePart(schedule, no_codes, no_codes, loss, scales)
    count = position_count([part], config.context_mode)
    tokens = np.full(count, BLOCK_INPUT, np.int64)
    tokens[0], tokens[-1] = config.boi, config.eoi
    none = np.zeros(count, np.int64)
    announced = none + IGNORED
    announced[0] = config.boi if part.loss else IGNORED
    scale, weights = none, np.zeros(count, np.float32)
    weights[-1] = 1  # `<eoi>` predicts the next token, even after a context image.
    if part.loss:
        sizes = part.schedule.lengths[: part.scales]
        scale = np.append(np.repeat(np.arange(1, len(sizes) + 1), sizes), 0)
        weights = np.append(np.repeat(scale_weights(part.schedule, alpha)[: len(sizes)], sizes), 1.0)
    return _Row(
        tokens=tokens,
        announced=announced,
        step=_image_steps(part, config),
        positions=_image_positions(part, config, time),
        scale=scale,
        targets=none + IGNORED,
        weights=weights.astype(np.float32),
    )


def _image_steps(part: ImagePart, config: TransformerConfig) -> Ids:
    """Return the attention step of each position of an image, counted from 0 at its `<boi>`.

    A position attends to all positions of the same or an earlier step. Each scale is one step, or one step
    per pass if it is predicted in passes.
    """
    blocks = [np.zeros(length, np.int64) for length in step_lengths(part, config.context_mode)]
    if image_mode(part, config.context_mode) == "shifted":
        blocks[:-1] = [assign_passes(grid, config.passes) for grid in part.schedule.grids[: part.scales]]
    starts = np.cumsum([0, *(block.max() + 1 for block in blocks)])
    return np.concatenate([start + block for start, block in zip(starts, blocks, strict=False)])


def _image_positions(part: ImagePart, config: TransformerConfig, time: int) -> Positions:
    """Return an image's RoPE positions: text positions for its markers, grid positions for its blocks."""
    grids, mode = part.schedule.grids, image_mode(part, config.context_mode)
    first = {"shifted": 2, "native": 1, "final": len(grids)}[mode]
    blocks = [
        grid_positions(*grid, scale, time, config)
        for scale, grid in enumerate(grids[: part.scales], 1)
        if scale >= first
    ]
    return np.concatenate([text_positions(time, 1), *blocks, text_positions(time + len(grids) + 1, 1)])


def _require_below(ids: npt.NDArray[np.integer], bound: int, what: str) -> None:
    if len(ids) and not 0 <= ids.min() <= ids.max() < bound:
        raise ValueError(f"{what}s from {ids.min()} to {ids.max()} do not fit a vocabulary of {bound}")


def _group_images(rows: list[tuple[int, _Row]], config: TransformerConfig) -> tuple[ImageGroup, ...]:
    """Collect a pack's images into groups that can be embedded as one batch, in order of first appearance.

    The images of a group share their schedule, input format and number of scales. If the model has the extra
    input `source`, the images that precede them in their documents also share a schedule.
    """
    found: dict[tuple[object, ...], list[tuple[int, ImagePart, ImagePart | None]]] = {}
    for start, row in rows:
        before: ImagePart | None = None
        for at, part in row.images:
            source = before if "source" in config.extra_inputs and part.loss else None
            mode = image_mode(part, config.context_mode)
            kind = (part.schedule, mode, part.scales, source.schedule if source else None)
            found.setdefault(kind, []).append((start + at, part, source))
            before = part
    return tuple(_group(images, config.context_mode) for images in found.values())


def _group(images: list[tuple[int, ImagePart, ImagePart | None]], context_mode: ContextMode) -> ImageGroup:
    """Build an `ImageGroup` from matching images, each given as (`<boi>` position, image, source image)."""
    starts, parts, sources = zip(*images, strict=True)
    return ImageGroup(
        parts[0].schedule,
        image_mode(parts[0], context_mode),
        _input_codes(parts),
        torch.tensor(starts)[:, None] + torch.arange(sum(step_lengths(parts[0], context_mode))),
        parts[0].scales,
        sources[0] and (sources[0].schedule, _input_codes(sources)),
    )


def _input_codes(parts: Sequence[ImagePart]) -> Tensor:
    return torch.from_numpy(np.stack([np.asarray(part.inputs, np.int64) for part in parts]))
