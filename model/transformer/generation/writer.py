"""Define a generation request, and `Writer`, the state of one document while it is being generated.

Shapes: L codes of a scale, N codes so far, V codes, E hidden width, C x H x W features of an image.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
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
    """The state of an image during generation: its schedule, its next scale and its codes so far [N]."""

    schedule: ScaleSchedule
    codes_N: Tensor
    scale: int = 1
    log_probabilities: list[Tensor] = field(default_factory=list)
    """The log-probabilities [L] of the sampled codes, one tensor for each scored scale so far."""
    sum_CHW: Tensor | None = None
    """The running sum of the upsampled code embeddings of the scales generated so far.

    It is kept only if the model predicts each scale from that sum (`input_features` is `accumulated`).
    """
    finite: list[Tensor] = field(default_factory=list)
    """For each scale so far, a scalar that says whether its logits were finite, if the codes are on a GPU."""


@dataclass
class Writer:
    """The state of one document during generation: its finished parts, and its unfinished text or image."""

    request: Request
    rows: dict[Branch, int]
    """The index of this document's sequence in the key-value cache, for each classifier-free guidance branch.
    """
    parts: list[Part] = field(default_factory=list)
    ids: list[int] = field(default_factory=list)
    """The token ids of the text that is currently being generated."""
    image: UnfinishedImage | None = None
    hidden_E: Tensor | None = None
    """The hidden state at the document's latest position, from which the next text token is predicted.

    It comes from the guidance branch that sees the whole context.
    """
    finished: bool = False
    skipped_scales: int = 0
    """The number of finest scales that are not generated for this document's image."""
    codes_device: str | torch.device = "cpu"
    """The device that holds the codes of the unfinished image."""

    def __post_init__(self) -> None:
        self.generator = torch.Generator().manual_seed(self.request.seed)
        if not self.request.text_first:
            self.begin_image()

    @property
    def kind(self) -> tuple[object, ...]:
        """A key for batching the next generation step: `("text",)`, or the image's schedule and
        scale.

        Documents with equal keys go through the model in one call.
        """
        return ("text",) if self.image is None else (self.image.schedule, self.image.scale)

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
    def reads_images(self) -> bool:
        """Whether the context or the generated parts so far contain an image."""
        return has_images(self.request.context) or has_images(self.parts)

    def read_so_far(self, config: TransformerConfig) -> list[Part]:
        """Return the document's texts and images so far: the context, then the finished generated parts.

        Generated text is marked as not predicted. With `config.read_again`, each generated image is followed
        by a copy that is only context.
        """
        parts: list[Part] = list(self.request.context)
        for part in self.parts:
            if isinstance(part, TextPart):
                parts.append(replace(part, loss=False))
            else:
                parts += [part, replace(part, loss=False)] if config.read_again else [part]
        return parts

    def begin_image(self) -> None:
        """Store the text generated so far as a finished part, and start a new image."""
        assert self.request.schedule is not None
        self._keep_text()
        self.image = UnfinishedImage(
            self.request.schedule, torch.empty(0, dtype=torch.int64, device=self.codes_device)
        )

    @property
    def codes(self) -> Tensor:
        """The codes [N] sampled so far for the image that is being generated."""
        assert self.image is not None
        return self.image.codes_N

    @property
    def written(self) -> Tensor:
        """The codes [N] of the most recently finished image."""
        image = next(part for part in reversed(self.parts) if isinstance(part, ImagePart))
        return torch.from_numpy(image.targets)

    @property
    def hidden(self) -> Tensor:
        """The hidden state [E] from which the next text token is predicted."""
        assert self.hidden_E is not None
        return self.hidden_E

    def constrain_codes(self, codes_L: Tensor) -> Tensor:
        """Apply the request's `revise` callback and fixed `prefix` to the sampled codes of the next scale."""
        if self.request.revise:
            codes_L = self.request.revise(self.codes, codes_L)
        given = self.request.prefix[len(self.codes) :][: len(codes_L)]
        return torch.cat([torch.tensor(given, dtype=torch.int64), codes_L[len(given) :]])

    def take_codes(self, codes_L: Tensor, logits_LV: Tensor | None, temperature: float) -> None:
        """Append a scale's sampled codes to the image. The last scale completes it, and may end the document.

        Logits are needed only for scored scales. The codes of skipped scales are set to 0.
        """
        assert self.image is not None
        codes_L = self.constrain_codes(codes_L)
        scored = self.image.log_probabilities
        if self.image.scale <= self.request.scored_scales:
            assert logits_LV is not None
            codes_L1 = copy_to_device(codes_L[:, None], logits_LV.device)
            # Greedy decoding is top-1 sampling at a temperature of 1.
            scored.append((logits_LV / (temperature or 1.0)).log_softmax(-1).gather(-1, codes_L1)[:, 0])
        self.image.codes_N = torch.cat([self.image.codes_N, codes_L])
        self.image.scale += 1
        if self.image.scale > self.scales:
            schedule, scales = self.image.schedule, self.scales if self.skipped_scales else None
            codes = np.pad(self.codes.numpy(), (0, schedule.tokens - len(self.codes)))
            scores = torch.cat(scored).cpu().numpy() if scored else None
            self.end_image(ImagePart(schedule, codes, codes, scales=scales, log_probabilities=scores))

    def end_image(self, part: ImagePart) -> None:
        """Store the finished image, which ends the document unless the request has `until_end`."""
        self.parts.append(part)
        self.image = None
        self.finished = not self.request.until_end

    def take_id(self, token: int, ends: Container[int | None], boi: int) -> bool:
        """Handle a sampled token: begin an image for `boi`, end the text for any of `ends`, or append it.

        Returns whether the token was appended to the text.
        """
        if token == boi:
            self.begin_image()
        elif token in ends:
            self.end_text()
        else:
            self.ids.append(token)
            return True
        return False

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
        if self.ids:
            self.parts.append(TextPart(tuple(self.ids)))
            self.ids = []
