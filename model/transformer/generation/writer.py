"""Define a generation request, and `Writer`, the state of one document while it is being generated.

Shapes: L codes of a scale, N codes so far.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.sampling_options import Branch
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, position_count


@dataclass(frozen=True, kw_only=True)
class Request:
    """A request to generate one document: its context, its seed, and the text and images to produce.

    Without `text_first`, generation starts with an image. With it, text is generated until the model begins
    an image. With `until_end`, generation continues after an image until the model ends the document.
    Otherwise the document ends with its first image, which begins where the text ends.
    """

    seed: int
    context: Sequence[Part] = ()
    schedule: ScaleSchedule | None = None
    """The scale schedule of the images to generate. It is required unless `images` is 0."""
    images: int = 1
    """The maximum number of images to generate."""
    text_first: bool = False
    until_end: bool = False
    max_text: int = 512
    """The maximum total number of text tokens to generate. The text ends when they are used up."""
    prefix: Sequence[int] = ()
    """The first codes of each image, which are fixed instead of sampled."""
    scored_scales: int = 0
    """The number of coarsest scales for which generated images include their codes' log-probabilities.

    These are taken after guidance and temperature, but before `top_k` and `top_p`.
    """
    negative: Sequence[Part] = ()
    """The context with a negative prompt in place of the real prompt. Guidance steers away from it."""
    revise: Callable[[Tensor, Tensor], Tensor] | None = None
    """An optional callback that changes the sampled codes of each scale, for example for inpainting.

    It maps an image's codes so far [N] and the codes sampled for the next scale [L] to the codes to use [L].
    With passes, it is also called before each pass, while later codes are still arbitrary. The result for a
    cell must therefore not depend on the codes sampled for other cells.
    """

    def __post_init__(self) -> None:
        if self.images < 0 or self.max_text < 0 or (self.images and self.schedule is None):
            raise ValueError("a request needs images >= 0, max_text >= 0 and a schedule for its images")
        if not self.images and not self.text_first:
            raise ValueError("a request must generate images, text, or both")

    @property
    def most_tokens(self) -> int:
        """The maximum number of text tokens that this request can generate, which is 0 for a plain image."""
        return self.max_text if self.text_first or self.until_end else 0

    @property
    def most_scales(self) -> int:
        """The maximum number of scales that this request can generate, over all its images."""
        return self.images * len(self.schedule.grids) if self.schedule else 0

    def seen_by(self, branch: Branch) -> list[Part]:
        """Return the parts of the context that a guidance branch is conditioned on.

        For the branches `images` and `nothing`, a negative prompt takes the place of the omitted text.
        """
        if branch == "everything":
            return list(self.context)
        if branch == "nothing":
            return [part for part in self.negative if isinstance(part, TextPart)]
        return list(self.negative) or [part for part in self.context if isinstance(part, ImagePart)]

    def capacity(self, config: TransformerConfig) -> int:
        """Return the maximum number of positions that the finished document can take in the cache.

        Raises:
            ValueError: the number exceeds the model's context length.
        """
        read = max(position_count(parts, config.context_mode) for parts in (self.context, self.negative))
        read += config.begin_id is not None
        written = self.most_tokens
        if self.schedule:
            codes = np.zeros(self.schedule.tokens, np.int64)
            image = [ImagePart(self.schedule, codes, codes)]
            if self.until_end and config.read_again:
                image.append(ImagePart(self.schedule, codes, codes, loss=False))
            written += self.images * position_count(image, config.context_mode)
        if read + written > config.max_positions:
            raise ValueError(
                f"{read} input positions and up to {written} generated ones exceed the model's "
                f"{config.max_positions}; shorten the prompt, or ask for fewer or smaller images"
            )
        return read + written


def has_images(parts: Sequence[Part]) -> bool:
    """Return whether any of a document's parts is an image."""
    return any(isinstance(part, ImagePart) for part in parts)


@dataclass
class UnfinishedImage:
    """The state of an image during generation: its schedule, its next scale and its codes so far [N].

    The tensors are on the model's device.
    """

    schedule: ScaleSchedule
    codes_N: Tensor
    scale: int = 1
    log_probabilities: list[Tensor] = field(default_factory=list)
    """The log-probabilities [L] of the sampled codes, one tensor for each scored scale so far."""


@dataclass
class Writer:
    """The state of one document during generation: its finished parts, and its unfinished text or image."""

    request: Request
    rows: dict[Branch, int]
    """The index of this document's sequence in the key-value cache, for each classifier-free guidance branch.
    """
    device: torch.device
    """The device that holds the codes of the unfinished image."""
    parts: list[Part] = field(default_factory=list)
    ids: list[int] = field(default_factory=list)
    """The token ids of the text that is currently being generated."""
    ahead: deque[int] = field(default_factory=deque)
    """The tokens that the device has sampled after `ids`, and that have not been handled yet."""
    image: UnfinishedImage | None = None
    finished: bool = False
    skipped_scales: int = 0
    """The number of finest scales that are not generated for this document's image."""

    def __post_init__(self) -> None:
        self.generator = torch.Generator().manual_seed(self.request.seed)
        if not self.request.text_first:
            self.begin_image()

    @property
    def kind(self) -> tuple[object, ...]:
        """A key for batching the next generation step. Documents with equal keys take it together."""
        if self.image is None:
            return ("text", bool(self.ids))
        return (self.image.schedule, self.image.scale, self.source is not None)

    @property
    def scales(self) -> int:
        """The number of scales that are generated for each image, excluding skipped scales."""
        return len(self.request.schedule.grids) - self.skipped_scales if self.request.schedule else 0

    @property
    def tokens_done(self) -> int:
        """The number of text tokens generated so far."""
        return sum(len(part.ids) for part in self.parts if isinstance(part, TextPart)) + len(self.ids)

    @property
    def text_left(self) -> int:
        """The number of text tokens that may still be generated."""
        return self.request.max_text - self.tokens_done

    @property
    def images_left(self) -> int:
        """The number of images that may still be generated."""
        return self.request.images - sum(isinstance(part, ImagePart) for part in self.parts)

    @property
    def scales_done(self) -> int:
        """The number of scales generated so far, over all images."""
        whole = self.scales * sum(isinstance(part, ImagePart) for part in self.parts)
        return whole + (self.image.scale - 1 if self.image else 0)

    @property
    def source(self) -> ImagePart | None:
        """The last finished image of the context and the generated parts, if there is one."""
        parts = reversed([*self.request.context, *self.parts])
        return next((part for part in parts if isinstance(part, ImagePart)), None)

    def seen_by(self, branch: Branch, config: TransformerConfig) -> list[Part]:
        """Return the context and the finished generated parts that a guidance branch is conditioned on.

        Generated text is marked as not predicted. With `config.read_again`, each generated image is followed
        by a copy that is only context.
        """
        parts = self.request.seen_by(branch)
        for part in self.parts:
            if isinstance(part, ImagePart) and branch != "nothing":
                parts += [part, replace(part, loss=False)] if config.read_again else [part]
            elif branch == "everything":
                parts.append(replace(part, loss=False))
        return parts

    def draw_uniforms(self, count: int) -> Tensor:
        """Return the document's next uniform numbers. They come from the CPU on every device."""
        return torch.rand(count, generator=self.generator)

    def peek_uniforms(self, count: int) -> Tensor:
        """Return what `draw_uniforms` would, and leave the numbers to be drawn again."""
        return torch.rand(count, generator=self.generator.clone_state())

    def begin_image(self) -> None:
        """Store the text generated so far as a finished part, and start a new image."""
        assert self.request.schedule is not None
        self._keep_text()
        self.image = UnfinishedImage(
            self.request.schedule, torch.empty(0, dtype=torch.int64, device=self.device)
        )

    @property
    def codes(self) -> Tensor:
        """The codes [N] sampled so far for the image that is being generated."""
        assert self.image is not None
        return self.image.codes_N

    @property
    def is_constrained(self) -> bool:
        """Whether the request may change the sampled codes of the next scale."""
        return self.request.revise is not None or len(self.request.prefix) > len(self.codes)

    def constrain_codes(self, codes_N: Tensor, codes_L: Tensor) -> Tensor:
        """Apply the request's `revise` and `prefix` to a scale's sampled codes. Both are CPU tensors."""
        if self.request.revise:
            codes_L = self.request.revise(codes_N, codes_L)
        given = self.request.prefix[len(codes_N) :][: len(codes_L)]
        return torch.cat([torch.tensor(given, dtype=torch.int64), codes_L[len(given) :]])

    def take_scale(self, codes_N: Tensor, log_probabilities_L: Tensor) -> None:
        """Advance the image by one scale, given its codes with that scale's, and that scale's scores."""
        assert self.image is not None
        if self.image.scale <= self.request.scored_scales:
            self.image.log_probabilities.append(log_probabilities_L)
        self.image.codes_N, self.image.scale = codes_N, self.image.scale + 1

    def end_image(self, codes: npt.NDArray[np.int64], log_probabilities: npt.NDArray[np.float32]) -> None:
        """Store the finished image, which ends the document unless the request has `until_end`.

        The codes of skipped scales are set to 0.
        """
        assert self.image is not None
        schedule, scales = self.image.schedule, self.scales if self.skipped_scales else None
        codes = np.pad(codes, (0, schedule.tokens - len(codes)))
        scores = log_probabilities if len(log_probabilities) else None
        self.parts.append(ImagePart(schedule, codes, codes, scales=scales, log_probabilities=scores))
        self.image = None
        self.finished = not self.request.until_end

    def take_id(self, token: int, ends: Container[int | None], boi: int) -> None:
        """Handle a sampled token: begin an image for `boi`, end the text for any of `ends`, or append it."""
        self.draw_uniforms(1)  # The token was sampled with this number.
        if token == boi:
            self.begin_image()
        elif token in ends:
            self.end_text()
        else:
            self.ids.append(token)

    def end_text(self) -> None:
        """End the text that is being generated, and then either begin an image or finish the document.

        An image begins if the request still allows one and does not leave that choice to the model
        (`until_end`).
        """
        if self.images_left and not self.request.until_end:
            self.begin_image()
        else:
            self._keep_text()
            self.finished = True

    def _keep_text(self) -> None:
        self.ahead.clear()
        if self.ids:
            self.parts.append(TextPart(tuple(self.ids)))
            self.ids = []
