"""Read a stage's held-out documents, and split each into a context and a target."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain, cycle, islice
from pathlib import PurePosixPath
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.families import FAMILIES
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, Segment
from nextscale.infra.outputs.manifest import digest, read_manifest, read_table
from nextscale.infra.outputs.piece_ids import get_curated_id
from nextscale.jobs.common.formats.curated_tars import Media, captioned_units
from nextscale.jobs.common.formats.schemas import SegmentTokens, from_row
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.token_readers import Reader
from nextscale.model.prompts.sequences import to_parts
from nextscale.model.transformer.sequence.layout import ImagePart, Part

_MAX_TRAINING_PACKS = 256
"""The number of training packs that are searched for an example, if no held-out document is suitable."""


@dataclass(frozen=True)
class Example:
    """A packed document, with the position of the part that the model is asked to generate."""

    sample_id: int
    family: str
    origins: frozenset[int]
    """The hashes of the images or the video that the document was made from."""
    parts: Sequence[Part]
    target: int

    @property
    def context(self) -> list[Part]:
        """The parts before the target."""
        return list(self.parts[: self.target])

    @property
    def inputs(self) -> list[ImagePart]:
        """The images before the target."""
        return [part for part in self.context if isinstance(part, ImagePart)]

    @property
    def content_hash(self) -> str:
        """A hash of the id, the texts and the image sizes. The id alone misses a corrected caption."""
        parts = [
            one.schedule.tokens if isinstance(one, ImagePart) else list(map(int, one.ids))
            for one in self.parts
        ]
        return digest([self.sample_id, parts])[:16]

    def with_inputs_of(self, other: Example) -> Example:
        """Return the example with another's input images in place of its own. The texts stay."""
        images = cycle(other.inputs)
        context = [
            replace(next(images), loss=part.loss) if isinstance(part, ImagePart) else part
            for part in self.context
        ]
        return replace(self, parts=[*context, *self.parts[self.target :]])


def find_target(segments: Sequence[Segment] | Sequence[SegmentTokens]) -> int:
    """Return the index of the segment that stands for a document's task.

    This is the first predicted image that follows another image: the result of an edit, the new view of a
    subject, or a clip's second frame. Otherwise it is the predicted image, or else the first predicted text.
    """
    images = [number for number, one in enumerate(segments) if one.kind == "image"]
    predicted = [number for number, one in enumerate(segments) if one.loss]
    predicted_images = [number for number in predicted if number in images]
    following = [number for number in predicted_images if number > images[0]]
    return (following or predicted_images or predicted)[0]


def read_held_out(packs: str, limit: int) -> dict[str, list[Example]]:
    """Return up to `limit` held-out examples of each family in a stage's packs, in the order of their ids.

    Ids are hashes, so the first examples are a random sample.
    """
    found = defaultdict[str, list[Example]](list)
    for example in _iter_examples(packs, "data/held-out-"):
        found[example.family].append(example)
        if len(found[example.family]) >= 2 * limit:  # A large dataset holds out more than fits into memory.
            found[example.family] = _select_first(found[example.family], limit)
    return {family: _select_first(found[family], limit) for family in FAMILIES if found[family]}


def _select_first(examples: Sequence[Example], limit: int) -> list[Example]:
    """Return the examples with the lowest ids. Of a long text, only the first piece in the list is taken."""
    firsts = {one.sample_id: one for one in reversed(examples)}
    return [firsts[id_] for id_ in sorted(firsts)[:limit]]


def find_trained_example(packs: str, family: str) -> Example | None:
    """Return the first example of a family in a stage's first training packs, or None if they have none."""
    return next(
        (one for one in _iter_examples(packs, "data/packs-", _MAX_TRAINING_PACKS) if one.family == family),
        None,
    )


def choose_other_inputs(examples: Sequence[Example], packs: str) -> list[Example | None]:
    """Pair each example with another example of its family, which provides the shuffled input images.

    The other example is the next held-out one that was made from different images or another video. If there
    is none, a training document serves. The result is None for an example without input images.
    """
    with_inputs = [one for one in examples if one.inputs]
    chosen: list[Example | None] = []
    for number, example in enumerate(examples):
        trained = _iter_examples(packs, "data/packs-", _MAX_TRAINING_PACKS)
        others = (
            chain(with_inputs[number + 1 :], with_inputs[: number + 1], trained) if example.inputs else ()
        )
        usable = (
            one
            for one in others
            if one.family == example.family and one.inputs and one.origins.isdisjoint(example.origins)
        )
        chosen.append(next(usable, None))
    return chosen


def read_curated(
    folders: Sequence[str], ids: Collection[int], packs: str
) -> dict[int, tuple[Document, Media]]:
    """Return the curated documents with these sample ids, with their original images.

    The catalogue of the packs names each document's token file, whose name ends with that of its curated tar.
    Only those tars are read.
    """
    names = set[str]()
    for path in (one for one in read_manifest(packs).paths(".parquet") if one.startswith("data/catalogue")):
        rows = read_table(storage.join(packs, path), ["sample_id", "source"])
        sources = rows.filter(pc.is_in(rows["sample_id"], pa.array(list(ids), pa.uint64())))["source"]
        names |= {f"-{PurePosixPath(one.rpartition('#')[0]).stem}" for one in sources.to_pylist()}
    return {
        document.sample_id: (document, dict(media))
        for folder in folders
        for tar in captioned_units(folder)
        if any(name.endswith(f"-{PurePosixPath(tar).stem}") for name in names)
        for document, media in CuratedTar(folder, tar)
        if document.sample_id in ids
    }


def _iter_examples(packs: str, prefix: str, max_packs: int | None = None) -> Iterator[Example]:
    reader: Reader[list[dict[str, Any]]] = Reader(
        [packs], "pack", prefix, ["documents"], lambda pack: pack["documents"]
    )
    for number in islice(range(len(reader)), max_packs):
        for row in reader[number]:
            document = from_row(row).view(0)
            parts = to_parts(document, reader.schedules(number))
            target = find_target(document.segments)
            yield Example(get_curated_id(row), document.family, frozenset(row["origins"]), parts, target)
