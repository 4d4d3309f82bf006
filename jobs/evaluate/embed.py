"""Embed the evaluation's image sets and prompts with every available judge, in resumable work units.

A unit is a fixed range of one set for one judge. A judge that becomes available later therefore only adds its
own units, and produces the same bytes as if it had been there from the start.

Shapes: N images or prompts, D width of an embedding, H W pixels.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import numpy as np
import safetensors.torch
import torch
from PIL import Image
from torch import Tensor
from torch.nn import functional

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt, digest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.common.runtime.batch_runner import Runner, require_finite
from nextscale.jobs.curate.pictures.embedding_cache import EmbeddingCache
from nextscale.jobs.evaluate.image_sets import SEARCHED, Sets
from nextscale.jobs.evaluate.judges import load_judge
from nextscale.jobs.evaluate.metrics_table import OWN, REAL, RECONSTRUCTED, SHUFFLED, TRAINING
from nextscale.jobs.evaluate.settings import FID, TEXT_ENCODER, MetricsSettings
from nextscale.model.exports.folders import content_of

PIXELS = "pixels"
"""The name of the built-in judge that embeds an image as a thumbnail, and is always available.

The tokenizer's reconstruction errors hardly change a thumbnail.
"""

PROMPTS = "prompts"
"""The set name under which the text embeddings of the prompts are stored, next to the image sets."""

_OF_REAL_IMAGES = (REAL, SEARCHED, SHUFFLED, RECONSTRUCTED)
"""The sets whose images do not depend on the evaluated transformer."""

_THUMBNAIL = 16
_UNIT = 32


class _Thumbnails:
    """A judge that embeds each image as a 16x16 thumbnail, with its mean colour and contrast normalised away.

    Without the normalisation, every pale image would count as a copy of the palest training image.
    """

    size = _THUMBNAIL

    def images(self, images: Iterable[Image.Image]) -> Tensor:
        small = [np.asarray(image.resize((self.size, self.size), Image.Resampling.BOX)) for image in images]
        values_NHW3 = torch.from_numpy(np.stack(small)).float()
        return functional.normalize((values_NHW3 - values_NHW3.mean((1, 2), keepdim=True)).flatten(1))


@dataclass
class JudgeEmbeddings:
    """The embeddings of all image sets from each evaluation encoder, and the encoders that failed to load.

    Each encoder is identified by the name of the setting that selects it, such as `metrics.encoder`.
    """

    embeddings: dict[str, dict[str, Tensor]] = field(default_factory=dict)
    """The embeddings [N, D], keyed by the encoder that computed them and then by image set."""
    sizes: dict[str, int] = field(default_factory=dict)
    """The input resolution of each evaluation encoder, in pixels per side."""
    failures: dict[str, UserError] = field(default_factory=dict)
    files: list[FileEntry] = field(default_factory=list)


def embed(
    sets: Sets,
    prompts: Sequence[str],
    settings: MetricsSettings,
    output: Output,
    report: Reporter,
    runner: Runner,
    cache: str | None = None,
) -> JudgeEmbeddings:
    """Embed the image sets and prompts with each judge, reusing the units that earlier runs finished.

    A judge is loaded only if it has work left. A judge that cannot be loaded is listed in `failures`. The
    embeddings of real images are kept in the home's folder `cache`, for the evaluations of other models.
    """
    sources: dict[str, Sequence[Any]] = {**sets, PROMPTS: prompts}
    units = {judge: _units(judge, sets, len(prompts)) for judge in (PIXELS, *settings.judges)}
    receipts, found = output.receipts(), JudgeEmbeddings()
    pending, judges = defaultdict(list), dict[str, Any]()
    for judge, own in units.items():
        left = [unit for unit in own if _name(judge, *unit) not in receipts]
        try:
            judges[judge] = _load(judge, settings, runner) if left else None
        except OutOfMemoryError:
            raise
        except UserError as error:
            raise_if_disk_full(error)
            found.failures[judge] = error
            continue
        for unit in left:
            pending[unit].append(judge)
    caches = {
        judge: EmbeddingCache(cache, _identify_judge(judge, settings), runner)
        for judge in judges
        if cache and judges[judge] and judge != PIXELS
    }
    total, done = sum(stop - start for _, start, stop in pending), 0
    # Each unit is decoded once for all judges, in the background while they embed the previous unit.
    loaded = ahead(pending, partial(_load_unit, sources), lambda _: Load(1, 0), 2, threads=1)
    for ((name, start, stop), waiting), some in zip(pending.items(), loaded, strict=True):
        for judge in waiting:
            compute = partial(
                _embed_finite, judges[judge].texts if name == PROMPTS else judges[judge].images, judge
            )
            is_cached = name in _OF_REAL_IMAGES and judge in caches
            embeddings_ND = _recall_embeddings(caches[judge], some, compute) if is_cached else compute(some)
            key = _name(judge, name, start, stop)
            receipts[key] = _publish(output, key, embeddings_ND, judges[judge].size)
        report.progress(done := done + len(some), total, "images and prompts judged")
    for judge in judges:
        parts = defaultdict(list)
        for name, *span in units[judge]:
            receipt = receipts[_name(judge, name, *span)]
            data = storage.read_bytes(storage.join(output.uri, receipt.files[0].path))
            parts[name].append(safetensors.torch.load(data)["embeddings"])
            found.files += receipt.files
            found.sizes[judge] = receipt.metadata["size"]
        found.embeddings[judge] = {name: torch.cat(tensors) for name, tensors in parts.items()}
    return found


def _identify_judge(judge: str, settings: MetricsSettings) -> str:
    """Hash a judge's weights and the settings that change its embeddings. A hub name includes its commit."""
    name, size = settings.judges[judge]
    return digest([judge, name, content_of(name), size, settings.metrics.threads])


def _embed_finite(embed_all: Callable[[list[Any]], Tensor], judge: str, items: list[Any]) -> Tensor:
    require_finite(embeddings_ND := embed_all(items), judge)
    return embeddings_ND


def _recall_embeddings(
    cache: EmbeddingCache, images: list[Image.Image], compute: Callable[[list[Any]], Tensor]
) -> Tensor:
    """Return the embeddings of a unit with the same pixels from the cache, or else compute and store them."""
    rows = [{"source": str(one.size), "sha256": hashlib.sha256(one.tobytes()).hexdigest()} for one in images]
    if (stored_ND := cache.read(rows)) is not None:
        return torch.from_numpy(stored_ND)
    embeddings_ND = compute(images)
    cache.store(rows, embeddings_ND.numpy(), rows)
    return embeddings_ND


def _units(judge: str, sets: Sets, prompts: int) -> list[tuple[str, int, int]]:
    """Split the images and prompts that an encoder must embed into work units of (set name, start, stop).

    Only the items that this encoder's metrics need are included.
    """
    counts = {name: len(items) for name, items in sets.items()}
    if judge == TEXT_ENCODER:
        counts |= {SEARCHED: 0, SHUFFLED: 0, PROMPTS: prompts}
    elif judge == FID:
        counts |= {SEARCHED: counts.get(TRAINING, 0), OWN: 0}
    return [
        (name, start, min(start + _UNIT, count))
        for name, count in counts.items()
        for start in range(0, count, _UNIT)
    ]


def _name(judge: str, name: str, start: int, stop: int) -> str:
    return f"{judge.rpartition('.')[2]}-{name}-{start:06d}-{stop:06d}"


def _load(judge: str, settings: MetricsSettings, runner: Runner) -> Any:
    if judge == PIXELS:
        return _Thumbnails()
    return load_judge(*settings.judges[judge], runner.device, judge, runner.settings)


def _load_unit(sources: Mapping[str, Sequence[Any]], unit: tuple[str, int, int]) -> list[Any]:
    """Return the prompts or the decoded images in a work unit's range."""
    name, start, stop = unit
    return [one if name == PROMPTS else one.load() for one in sources[name][start:stop]]


def _publish(output: Output, unit: str, embeddings_ND: Tensor, size: int) -> Receipt:
    data = safetensors.torch.save({"embeddings": embeddings_ND.contiguous()})
    file = output.publish(f"data/embeddings/{unit}.safetensors", data, len(embeddings_ND))
    return output.finish_unit(Receipt(unit=unit, files=(file,), counts=Counts(), metadata={"size": size}))
