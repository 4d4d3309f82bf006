"""Select the curated images that the diffusion decoder trains on, and their sizes (paper 3.3).

Shapes: B batch, H W pixels.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import replace

import torch
from torch import Tensor
from torch.nn import functional

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, TextSegment, format_id
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import SharedError
from nextscale.jobs.tokenize.diffusion.settings import UPSCALE, DiffusionSettings
from nextscale.jobs.tokenize.tokenizer.dataset import (
    BatchOrder,
    PictureRef,
    Pictures,
    find_documents,
    hold_out_images,
    to_buckets,
)
from nextscale.model.scales import ScaleSchedule, nearest


def enlarged(schedule: ScaleSchedule, upscale: int) -> ScaleSchedule:
    """Return a schedule with the same code grids, for an image that is `upscale` times as wide and high."""
    name = f"{schedule.name} x{upscale}"
    return replace(schedule, name=name, cell=upscale * schedule.cell, margin=upscale * schedule.margin)


def shrunk(images_B3HW: Tensor, schedule: ScaleSchedule) -> Tensor:
    """Downscale images to the schedule's size, which is the input size of the tokenizer."""
    size = (schedule.height, schedule.width)
    if images_B3HW.shape[2:] == size:
        return images_B3HW
    return functional.interpolate(images_B3HW, size, mode="bicubic", antialias=True).clamp(-1, 1)


def is_large_enough(ref: PictureRef, schedule: ScaleSchedule) -> bool:
    """Return whether an image is at least the schedule's size. Upscaled images would teach the model blur."""
    return ref.width >= schedule.width and ref.height >= schedule.height


def caption_of(document: Document) -> str:
    """Return the caption of a text-to-image document: its text segments, joined by spaces."""
    return " ".join(one.text for one in document.segments if isinstance(one, TextSegment))


class TrainingPictures:
    """The diffusion decoder's training set: curated images, their captions, and the batch of each step.

    Raises:
        SharedError: no image is left to train on. The message counts the reasons.
    """

    def __init__(self, task: Task[DiffusionSettings], device: torch.device) -> None:
        settings = self._settings = task.settings
        by_size = {enlarged(one, UPSCALE[settings.stage_name]): one for one in settings.level.schedules()}
        self.of_codes = by_size
        """A mapping from each enlarged schedule that the decoder outputs to the level's original schedule.

        The tokenizer encodes an image at the original schedule.
        """
        self._sizes, self._forgotten = list(by_size), set(settings.forgotten)
        found = find_documents(
            task.inputs["t2i/captioned"], lambda one: (caption_of(one), self._exclusion_reason(one))
        )
        refs = [ref for ref, _ in found]
        self.captions = [caption for _, (caption, _) in found]
        reasons = [reason or self._too_small(ref) for ref, (_, reason) in found]
        # Hold out the same images as the tokenizer's training does.
        for number in set(range(len(refs))).difference(hold_out_images(refs)[0]):
            reasons[number] = "held_out"
        kept = [number for number, reason in enumerate(reasons) if not reason]
        self.counts = Counts(total=len(refs), kept=len(kept), rejected=dict(Counter(filter(None, reasons))))
        if not kept:
            fix = "Add larger images, or change `level`, `data` or `synthetic` of `diffusion`"
            why = ", ".join(f"{count:,} are {reason}" for reason, count in self.counts.rejected.items())
            what = f"there are no images to train on: of {len(refs):,}, {why or 'none was curated'}"
            raise SharedError(what, f"diffusion/{settings.stage_name}", fix)
        self.pictures = Pictures(refs, device)
        self.order = BatchOrder(to_buckets(refs, kept, self._sizes, settings.stage.batch_size), task.seed)

    def _exclusion_reason(self, document: Document) -> str | None:
        """Return the reason not to train the diffusion decoder on a document, or None to train on it.

        The reason is `forgotten` if the document was taken down. It is `synthetic` or `real` if the settings
        exclude that kind of image.
        """
        if format_id(document.sample_id) in self._forgotten:
            return "forgotten"
        source, data = document.metadata.get("source", ""), self._settings.data
        starts = (re.escape(name.rstrip("/")) for name in self._settings.synthetic)
        kind = "synthetic" if any(re.match(rf"{start}([/#]|$)", source) for start in starts) else "real"
        return None if data in (kind, "all") else kind

    def _too_small(self, ref: PictureRef) -> str | None:
        return None if is_large_enough(ref, nearest(self._sizes, ref.width, ref.height)) else "too_small"
