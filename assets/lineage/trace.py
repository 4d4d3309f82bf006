"""This module implements `nextscale trace`, which follows a record, pack or checkpoint in both directions."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath

from nextscale.assets.home.history.removed_packs import is_removed
from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.ancestry import PAIR, Fate, ascend, descend
from nextscale.assets.lineage.checkpoints import TRAINING, Checkpoint, checkpoint, checkpoints_of
from nextscale.assets.lineage.embedded_images import EmbeddedImage
from nextscale.assets.lineage.home import LineageOutputs, catalogue_rows, files, input_folders
from nextscale.assets.lineage.identify import as_pack, find_samples, require_found
from nextscale.assets.lineage.loose_files import LooseFile
from nextscale.assets.lineage.match import Among, Row, matching
from nextscale.assets.pack.packing import HELD_OUT, PACKS
from nextscale.assets.partitions import level_of
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.piece_ids import get_curated_id
from nextscale.jobs.recipe import Recipe


@dataclass(frozen=True)
class TokenRow:
    """The result of tokenizing a document, from its row in the catalogue of a token extraction."""

    asset: str
    partition: str | None
    level: str | None
    folder: str
    file: str | None
    tar: str
    """The path of the tar that contains the curated document, relative to its output folder."""
    member: str
    status: str
    reason: str | None
    detail: str | None
    tokens: int | None
    made_from: tuple[str, ...]
    """The input folders of the token extraction."""


@dataclass(frozen=True)
class PackPlace:
    """The location of a pack: its number, its file, and its zero-based row in that file."""

    number: int
    file: str
    row: int


@dataclass(frozen=True)
class Packed:
    """The outcome of packing a document for a training stage: its status, and the packs that contain it."""

    asset: str
    folder: str
    source: str
    """The record name of the document that was packed or left out.

    It tells identical documents apart, which share a sample id but have one tokenized row each.
    """
    status: str
    reason: str | None
    packs: tuple[PackPlace, ...]


@dataclass(frozen=True)
class DocumentTrace:
    """The lineage of a curated document: its tokens, its packs, and the checkpoints trained on it."""

    fate: Fate
    tokens: Sequence[TokenRow]
    packed: Sequence[Packed]
    checkpoints: Sequence[Checkpoint]


@dataclass(frozen=True)
class RecordTrace:
    """The lineage of some source records: their outcome at each stage, and the documents built from them."""

    records: Sequence[str]
    fates: Sequence[Fate]
    documents: Sequence[DocumentTrace]
    embedded: Sequence[EmbeddedImage] = ()
    """The images inside the records that are the cause of a takedown."""
    files: Sequence[LooseFile] = ()
    """The image files of a takedown that were found by their bytes, or that no measuring stage lists."""


@dataclass(frozen=True)
class PackedDocument:
    """A document in a traced pack. `source` is empty if the curated documents no longer exist."""

    sample_id: str
    family: str
    tokens: int
    repeat: int
    source: str


@dataclass(frozen=True)
class PackTrace:
    """The lineage of a pack: its documents, and the checkpoints that were trained on its stage's packs.

    A held-out pack has no checkpoints.
    """

    asset: str
    folder: str
    place: PackPlace
    tokens: int
    cost: float
    documents: Sequence[PackedDocument]
    checkpoints: Sequence[Checkpoint]


@dataclass(frozen=True)
class CheckpointTrace:
    """The lineage of a checkpoint: its training data, and the checkpoints that continue from it."""

    checkpoint: Checkpoint
    families: dict[str, float]
    """The fraction of the training tokens that comes from each family."""
    after: Sequence[Checkpoint]
    models: dict[str, str] = field(default_factory=dict)
    """The commit of each Hugging Face Hub model that the training or any of its upstream outputs used."""
    plugins: list[str] = field(default_factory=list)
    """The plug-ins that the training or any upstream output used, each with its version or source checksum.
    """


Trace = RecordTrace | PackTrace | CheckpointTrace


def trace(home: LineageOutputs, recipe: Recipe, text: str) -> Trace:
    """Return the lineage of the record, sample, pack or checkpoint that `text` identifies.

    Raises:
        UserError: the text matches nothing, or is ambiguous.
    """
    if pack := as_pack(text):
        return _trace_pack(home, recipe, *pack)
    if text.startswith(TRAINING):
        return trace_checkpoint(home, recipe, _require_output(home, "training", text))
    found = find_samples(home, [text])
    require_found(home, found)
    return trace_records(home, recipe, ascend(home, found[text]))


def trace_records(
    home: LineageOutputs, recipe: Recipe, records: Sequence[str], without: Collection[int] = ()
) -> RecordTrace:
    """Trace source records forward through curation, tokenization and packing to the checkpoints.

    Args:
        records: the locations of the source records.
        without: the ids of samples to ignore, which were at the same locations at another time.
    """
    fates = descend(home, records, without)
    documents = [f for f in fates if f.place.asset.tokens and f.row["status"] == "kept"]
    wanted = {"sample_id": Among(parse_id(fate.sample_id) for fate in documents)}
    extracted = home.reading("tokens", [fate.place.folder for fate in documents])
    tokens: dict[str, list[TokenRow]] = defaultdict(list)
    packed: dict[str, list[Packed]] = defaultdict(list)
    for place in extracted:
        for row in catalogue_rows(place, wanted):
            tokens[format_id(row["sample_id"])].append(_token_row(place, row))
    for place in home.reading("packing", [place.folder for place in extracted]):
        stored = _PackFiles(place)
        # The pieces of a long text have one row each, and are shown together if they share their outcome.
        outcomes = defaultdict[tuple[int, str, str, str | None], list[int]](list)
        for row in catalogue_rows(place, wanted, ["sample_id", "source", "status", "reason", "packs"]):
            outcomes[row["sample_id"], row["source"], row["status"], row["reason"]] += row["packs"]
        for (id_, source, status, reason), held in outcomes.items():
            packs = tuple(pack for pack in map(stored.find, held) if pack is not None)
            packed[format_id(id_)].append(
                Packed(place.asset.key, place.folder, source, status, reason, packs)
            )
    corrected = {one for place in home.curated for one in place.upstream.get(place.asset.corrects, ())}
    found = []
    for fate in documents:
        own = packed[fate.sample_id]
        rows = [row for row in tokens[fate.sample_id] if fate.place.folder in row.made_from]
        numbers = defaultdict[str, list[int]](list)
        for one in (one for one in own if one.status == "kept"):
            numbers[one.folder] += (pack.number for pack in one.packs)
        trained = checkpoints_of(home, recipe, numbers, parse_id(fate.sample_id))
        if fate.place.folder in corrected and not rows:
            continue  # Only the corrected version of this document was tokenized.
        if fate.place.asset.corrects or fate.place.folder in corrected:
            # Both versions have the same id, so each gets only the packs that were made from it.
            folders = {place.folder for place in home.reading("packing", [row.folder for row in rows])}
            own = [one for one in own if one.folder in folders]
            trained = [one for one in trained if one.link != "packs" or one.packs in folders]
        found.append(DocumentTrace(fate, rows, [one for one in own if not is_removed(one.folder)], trained))
    return RecordTrace(records, fates, found)


def restrict_to_pair(found: RecordTrace, sample_id: str) -> RecordTrace:
    """Return the part of a trace that leads to a subject pair, without the other uses of its images.

    The trace of any other sample is returned unchanged.
    """
    if not any(fate.sample_id == sample_id and PAIR[0] in fate.row for fate in found.fates):
        return found
    fates = [
        fate
        for fate in found.fates
        if fate.sample_id == sample_id
        or (SPECS[fate.place.asset.family].pair_stage and PAIR[0] not in fate.row)
    ]
    return RecordTrace(
        found.records, fates, [one for one in found.documents if one.fate.sample_id == sample_id]
    )


def _token_row(place: Place, row: Row) -> TokenRow:
    tar, _, member = row["source"].rpartition("#")
    partition = place.partition
    paths = [path for path in files(place, "data/") if PurePosixPath(path).stem == row.get("unit")]
    return TokenRow(
        asset=place.asset.key,
        partition=partition,
        level=level_of(partition) if partition and place.asset.levels else None,
        folder=place.folder,
        file=paths[0] if paths and row["status"] == "kept" else None,
        tar=tar,
        member=member,
        status=row["status"],
        reason=row["reason"],
        detail=row["detail"],
        tokens=row["tokens"],
        made_from=tuple(input_folders(place)),
    )


class _PackFiles:
    """An index that finds a pack's file and row from its number. It reads each file's numbers only once.

    Packs are stored in the order of their numbers, but numbers may be missing. A pack that lost all its
    documents is not stored, and the other packs keep their numbers.
    """

    def __init__(self, place: Place) -> None:
        self._folder = place.folder
        self._files = files(place, (PACKS, HELD_OUT))
        self._numbers: dict[str, list[int]] = {}

    def find(self, number: int) -> PackPlace | None:
        """Return the file and row of the pack with this number, or None if the pack does not exist."""
        at = bisect_right(self._files, number, key=lambda path: self._read(path)[0]) - 1
        if at < 0 or number not in (held := self._read(self._files[at])):
            return None
        return PackPlace(number, self._files[at], held.index(number))

    def _read(self, path: str) -> list[int]:
        if path not in self._numbers:
            table = read_table(storage.join(self._folder, path), ["pack"])
            self._numbers[path] = table["pack"].to_pylist()
        return self._numbers[path]


def _trace_pack(home: LineageOutputs, recipe: Recipe, asset: str, number: int) -> PackTrace:
    """Return the documents in a pack, and the checkpoints that were trained on it.

    Raises:
        UserError: the pack does not exist.
    """
    place = _require_output(home, "packing", asset)
    found = _PackFiles(place).find(number)
    if found is None:
        raise UserError(
            f"has no pack {number}",
            asset,
            "Packs are numbered from 0; a pack that lost all its documents is not stored",
        )
    names = ("sample_id", "family", "origins.list.element", "tokens", "repeat")
    of_documents = (f"documents.list.element.{name}" for name in names)
    uri, columns = storage.join(place.folder, found.file), ["pack", "tokens", "cost", *of_documents]
    (row,) = matching(uri, {"pack": Among([number])}, columns)
    # The documents' source names are in the curation catalogues.
    extracted = [tokens for tokens in home.made("tokens") if tokens.folder in input_folders(place)]
    folders = {folder for tokens in extracted for folder in input_folders(tokens)}
    wanted = {"sample_id": Among(map(get_curated_id, row["documents"]))}
    sources = {
        one["sample_id"]: one["source"]
        for curated in home.curated
        if curated.folder in folders
        for one in catalogue_rows(curated, wanted, ["sample_id", "source", "status", "stage"])
        if one["status"] == "kept"
    }
    documents = [
        PackedDocument(
            sample_id=format_id(get_curated_id(document)),
            family=document["family"],
            tokens=document["tokens"],
            repeat=document["repeat"],
            source=sources.get(get_curated_id(document), ""),
        )
        for document in row["documents"]
    ]
    trained = (
        [] if found.file.startswith(HELD_OUT) else checkpoints_of(home, recipe, {place.folder: [number]})
    )
    return PackTrace(asset, place.folder, found, row["tokens"], row["cost"], documents, trained)


def trace_checkpoint(home: LineageOutputs, recipe: Recipe, place: Place) -> CheckpointTrace:
    """Return a training's lineage: its data mixture, models, plug-ins, and the trainings that continue it."""
    own = checkpoint(home, recipe, place)
    packs = next((one.manifest for one in home.made("packing") if one.folder == own.packs), None)
    reached, later = {place.folder}, []
    for one in home.made("training"):
        if reached & set(input_folders(one)):
            reached.add(one.folder)
            later.append(checkpoint(home, recipe, one, "start"))
    behind, models, plugins = {place.folder}, dict[str, str](), set[str]()
    for one in reversed(home.places):
        if one.folder in behind:
            behind.update(input_folders(one))
            models |= home.models(one.folder)
            plugins.update(home.plugins(one.folder))
    families = packs.metadata.get("mixture", {}) if packs else {}
    return CheckpointTrace(own, families, later, models, sorted(plugins))


def _require_output(home: LineageOutputs, group: str, asset: str) -> Place:
    """Return an asset's current output, or else a stale output. Raise `UserError` if there is neither."""
    places = sorted(
        (one for one in home.made(group) if not is_removed(one.folder)),
        key=lambda place: place.folder in home.stale,
    )
    for place in places:
        if place.asset.key == asset:
            return place
    known = ", ".join(dict.fromkeys(place.asset.key for place in places)) or "none"
    raise UserError("is not finished, or is not a stage of the recipe", asset, f"Finished: {known}")
