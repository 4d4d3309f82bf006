"""Generation requests, and documents in progress.

Shapes: L codes of a scale, N codes so far, V codes, E hidden width, C x H x W features of an image.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
import torch
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.layout import ImagePart, Part, TextPart, position_count
from nextscale.model.transformer.sampling import Branch


@dataclass(frozen=True, kw_only=True)
class Request:
    """One document to continue.

    Without `text_first`, writing starts with an image. With it, text is written until the model begins an
    image. With `until_end`, writing continues after an image until the model ends the document; otherwise the
    document ends with its first image, which begins where the text ends.
    """

    seed: int
    context: Sequence[Part] = ()
    schedule: ScaleSchedule | None = None
    """Schedule of the images to write; required if there are any."""
    images: int = 1
    """Maximum number of images."""
    text_first: bool = False
    until_end: bool = False
    max_text: int = 512
    """Maximum number of text ids in total; the text ends when they are used up."""
    prefix: Sequence[int] = ()
    """The first codes of each image, which are given instead of drawn."""
    scored_scales: int = 0
    """Images come with the log-probabilities of the codes of so many scales: after guidance and temperature,
    before `top_k` and `top_p`."""
    negative: Sequence[Part] = ()
    """The context with a negative prompt in place of its own. Guidance leads away from it."""
    revise: Callable[[Tensor, Tensor], Tensor] | None = None
    """Maps an image's codes so far [N] and those drawn for the next scale [L] to the codes to use [L].
    With passes, it is also called before each pass, while later codes are still arbitrary. So the result for
    a cell must not depend on the codes drawn for other cells."""

    def __post_init__(self) -> None:
        if self.images < 0 or self.max_text < 0 or (self.images and self.schedule is None):
            raise ValueError("a request needs images >= 0, max_text >= 0 and a schedule for its images")
        if not self.images and not self.text_first:
            raise ValueError("a request must generate images, text, or both")

    @property
    def most_tokens(self) -> int:
        """Maximum number of text ids to write."""
        return self.max_text if self.text_first or self.until_end else 0

    @property
    def most_scales(self) -> int:
        """Maximum number of scales to write, over all images."""
        return self.images * len(self.schedule.grids) if self.schedule else 0

    def seen_by(self, branch: Branch) -> list[Part]:
        """What a row reads of the context. A negative prompt replaces the text that it leaves out."""
        if branch == "everything":
            return list(self.context)
        if branch == "nothing":
            return [part for part in self.negative if isinstance(part, TextPart)]
        return list(self.negative) or [part for part in self.context if isinstance(part, ImagePart)]

    def capacity(self, config: TransformerConfig) -> int:
        """Maximum number of positions of the finished document.

        Raises:
            ValueError: they exceed the model's context.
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
    """Whether some part is an image."""
    return any(isinstance(part, ImagePart) for part in parts)


@dataclass
class UnfinishedImage:
    """An image in progress: its schedule, the next scale and the codes so far [N]."""

    schedule: ScaleSchedule
    codes_N: Tensor
    scale: int = 1
    log_probabilities: list[Tensor] = field(default_factory=list)
    """[L] for each scored scale."""
    sum_CHW: Tensor | None = None
    """Of the scales so far, if the model reads it."""


@dataclass
class Writer:
    """A document in progress, and its next step."""

    request: Request
    rows: dict[Branch, int]
    """The session's rows for this document."""
    parts: list[Part] = field(default_factory=list)
    ids: list[int] = field(default_factory=list)
    """Ids of the text in progress."""
    image: UnfinishedImage | None = None
    hidden_E: Tensor | None = None
    """Last hidden state of the row that sees everything."""
    finished: bool = False
    skipped_scales: int = 0
    """Of its image, from the last."""

    def __post_init__(self) -> None:
        self.generator = torch.Generator().manual_seed(self.request.seed)
        if not self.request.text_first:
            self.begin_image()

    @property
    def kind(self) -> tuple[object, ...]:
        """Writers of the same kind take their next step together."""
        return ("text",) if self.image is None else (self.image.schedule, self.image.scale)

    @property
    def scales(self) -> int:
        """Number of scales that each of its images gets."""
        return len(self.request.schedule.grids) - self.skipped_scales if self.request.schedule else 0

    @property
    def tokens_done(self) -> int:
        """Number of text ids so far."""
        return sum(len(part.ids) for part in self.parts if isinstance(part, TextPart)) + len(self.ids)

    @property
    def text_left(self) -> int:
        """Number of text ids that may still be written."""
        return self.request.max_text - self.tokens_done

    @property
    def images_left(self) -> int:
        """Number of images that may still be written."""
        return self.request.images - sum(isinstance(part, ImagePart) for part in self.parts)

    @property
    def scales_done(self) -> int:
        """Number of scales so far, over all images."""
        whole = self.scales * sum(isinstance(part, ImagePart) for part in self.parts)
        return whole + (self.image.scale - 1 if self.image else 0)

    @property
    def reads_images(self) -> bool:
        """Whether any images come before the next part."""
        return has_images(self.request.context) or has_images(self.parts)

    def read_so_far(self, config: TransformerConfig) -> list[Part]:
        """Everything before the next part, as the model reads it."""
        parts: list[Part] = list(self.request.context)
        for part in self.parts:
            if isinstance(part, TextPart):
                parts.append(replace(part, loss=False))
            else:
                parts += [part, replace(part, loss=False)] if config.read_again else [part]
        return parts

    def begin_image(self) -> None:
        """End the text in progress and begin an image."""
        assert self.request.schedule is not None
        self._keep_text()
        self.image = UnfinishedImage(self.request.schedule, torch.empty(0, dtype=torch.int64))

    @property
    def codes(self) -> Tensor:
        """Codes so far [N] of the image in progress."""
        assert self.image is not None
        return self.image.codes_N

    @property
    def written(self) -> Tensor:
        """Codes [N] of the image written last."""
        image = next(part for part in reversed(self.parts) if isinstance(part, ImagePart))
        return torch.from_numpy(image.targets)

    @property
    def hidden(self) -> Tensor:
        """The hidden state that determines the next text id: [E]."""
        assert self.hidden_E is not None
        return self.hidden_E

    def constrain_codes(self, codes_L: Tensor) -> Tensor:
        """Return the drawn codes of the next scale, with those replaced that the request determines."""
        if self.request.revise:
            codes_L = self.request.revise(self.codes, codes_L)
        given = self.request.prefix[len(self.codes) :][: len(codes_L)]
        return torch.cat([torch.tensor(given, dtype=torch.int64), codes_L[len(given) :]])

    def take_codes(self, codes_L: Tensor, logits_LV: Tensor | None, temperature: float) -> None:
        """Add the codes of a scale; the last completes the image, and may end the document.

        Only scored scales need their logits. The codes of skipped scales are 0.
        """
        assert self.image is not None
        codes_L = self.constrain_codes(codes_L)
        scored = self.image.log_probabilities
        if self.image.scale <= self.request.scored_scales:
            assert logits_LV is not None
            codes_L1 = codes_L[:, None].to(logits_LV.device, non_blocking=True)
            # Greedy decoding is top-1 sampling at a temperature of 1.
            scored.append((logits_LV / (temperature or 1.0)).log_softmax(-1).gather(-1, codes_L1)[:, 0])
        self.image.codes_N = torch.cat([self.image.codes_N, codes_L])
        self.image.scale += 1
        if self.image.scale > self.scales:
            schedule, scales = self.image.schedule, self.scales if self.skipped_scales else None
            codes = np.pad(self.codes.numpy(), (0, schedule.tokens - len(self.codes)))
            scores = torch.cat(scored).cpu().numpy() if scored else None
            self.parts.append(ImagePart(schedule, codes, codes, scales=scales, log_probabilities=scores))
            self.image = None
            self.finished = not self.request.until_end

    def take_id(self, token: int, ends: Container[int | None], boi: int) -> bool:
        """Add a text id, begin an image or end the text; return whether the id is part of the text."""
        if token == boi:
            self.begin_image()
        elif token in ends:
            self.end_text()
        else:
            self.ids.append(token)
            return True
        return False

    def end_text(self) -> None:
        """End the text: begin the image if it is still due, otherwise end the document."""
        if self.images_left and not self.request.until_end:
            self.begin_image()
        else:
            self._keep_text()
            self.finished = True

    def _keep_text(self) -> None:
        if self.ids:
            self.parts.append(TextPart(tuple(self.ids)))
            self.ids = []
