"""This module plans a takedown: it finds everything built from some source records, and the packs to remove.

Documents are forgotten by id. The ids of the records themselves are included, so that a record that is
rejected today stays out of all packs even if a later recipe keeps it. An image that arrives later is
recognised by its signature (see `home.forgotten_images`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.forgotten import Forgotten, read_forgotten
from nextscale.assets.home.forgotten_images import SCORED, read_all_signatures, signatures_of
from nextscale.assets.home.images.references import list_image_files
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.lineage.ancestry import PAIR, Fate, ascend, descend
from nextscale.assets.lineage.checkpoints import TRAINING
from nextscale.assets.lineage.embedded_images import find_embedded_images, iter_embedded_images
from nextscale.assets.lineage.home import (
    CATALOGUE,
    LineageOutputs,
    catalogue_rows,
    files,
    input_folders,
    is_first,
)
from nextscale.assets.lineage.identify import FORMS, ID, as_pack, find_samples, require_found, video_names
from nextscale.assets.lineage.loose_files import LooseFile, find_loose_file
from nextscale.assets.lineage.match import Among, Condition, Row, matching
from nextscale.assets.lineage.record_files import find_file_records
from nextscale.assets.lineage.trace import RecordTrace, trace_records
from nextscale.assets.pack.packing import HELD_OUT, PACKS
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS, SPECS, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import INPUTS, MANIFEST, Manifest, open_table, read_manifest
from nextscale.jobs.curate.forgotten import ForgottenImages

_RELATED = ("sample_id", "duplicate_of")

_COPY_REASONS = ("exact_duplicate", "near_duplicate", "altered_duplicate", "in_earlier_drop")
"""The reasons for which curation rejects a copy. A row that has a `similarity` is only a similar image."""

ImageSearch = Callable[[Sequence[str], Collection[int]], set[int]]
"""A function that takes the URIs of tables of measures and some images' ids, and returns ids of copies."""


@dataclass(frozen=True)
class Copy:
    """A duplicate of a forgotten record that is not itself forgotten."""

    sample_id: str
    record: str
    equal: bool
    """Whether the copy has identical bytes. If not, it is a near, altered or semantic duplicate."""
    status: str
    reason: str | None


def plan_forgetting(home: LineageOutputs, project: Project, texts: Sequence[str]) -> RecordTrace:
    """Trace the records that the user wants to forget, their copies, and everything built from them.

    This writes nothing. Ids that are already on the home's list of forgotten documents are accepted, even if
    no output contains them any more.

    Args:
        texts: the sample ids, record names or paths that the user gave.

    Raises:
        UserError: an id matches nothing, is ambiguous, or is neither a sample nor a record.
    """
    for text in texts:
        if as_pack(text) or text.startswith(TRAINING):
            raise UserError("is neither a sample nor a record of a source", text, FORMS)
    found, known = find_samples(home, texts), read_forgotten(project.home).values()
    listed = {text for text in texts if any(_refers_to(text, one) for one in known)}
    # A file is hashed even if its name is on the list, because another image may have the same name.
    unknown = [text for text, ids in found.items() if not ids]
    loose = {text: file for text in unknown if (file := find_loose_file(home, project.home, text))}
    _require_known(home, project.home, [text for text in unknown if text not in loose and text not in listed])
    # A file that names one record may also be part of others, as an edit's result is the next edit's input.
    own_files = [find_file_records(home, text) for text in texts if found[text]]
    ids = set[int]().union(*found.values(), *(one.names for one in own_files))
    ids.update(*(one.samples for one in loose.values()))
    named = descend(home, ascend(home, ids))
    # A text that has matched a record does not also stand for an unrelated image with a similar name.
    inside = find_embedded_images(home, texts).items()
    requested = {one.image_id for text, some in inside for one in some if one.record_id in found[text]}
    requested |= {one.image_id for one in own_files if one.image_id is not None and one.names}
    requested |= {one.image_id for one in loose.values()}
    images = _add_duplicates(home, project.home, requested | _select_requested_images(home, named, ids))
    # A record that only shows a forgotten image does not take its copies with it: they may lack that image.
    whole = {fate.row["sample_id"] for fate in named if not _lists_images(fate.place)}
    whole -= {one.record_id for _, some in inside for one in some}
    ids |= _find_rejected_copies(home, whole & ids)
    while copies := _find_rejected_copies(home, images):
        images |= _add_duplicates(home, project.home, copies)
    signed = set(signatures_of(project.home, images)["sha256"].to_pylist())
    rows = [fate.row for fate in named if _is_image(fate) and fate.row["sample_id"] in images]
    unsigned = {row["sha256"]: row["source"] for row in rows if row["sha256"] not in signed}
    images |= _find_equal_images(home, signed | unsigned.keys())
    embedded = [one for one in iter_embedded_images(home) if one.image_id in images] if images else []
    records = ascend(home, ids | images | {one.record_id for one in embedded})
    # A different image may once have had the same name, and must not be forgotten.
    others = {fate.row["sample_id"] for fate in descend(home, records) if _is_image(fate)} - images
    files = [*loose.values(), *(LooseFile(name, checksum) for checksum, name in unsigned.items())]
    return replace(trace_records(home, project.recipe, records, others), embedded=embedded, files=files)


def _require_known(home: LineageOutputs, uri: str, unknown: Sequence[str]) -> None:
    """Raise an error if any text is unknown. The error says how to erase an image that has no record."""
    try:
        require_found(home, dict.fromkeys(unknown, ()))
    except UserError as error:
        if not list_image_files(uri):
            raise
        fix = (
            f"{error.fix}. If `clean` has removed the record, its image may still be in a shared tar: give "
            "the path of a copy of the file, or erase all such images with `nextscale clean --compact`"
        )
        raise UserError(error.what, error.where, fix) from error


def _is_image(fate: Fate) -> bool:
    return _lists_images(fate.place) and isinstance(fate.row.get("sha256"), str) and PAIR[0] not in fate.row


def _lists_images(place: Place) -> bool:
    """Return whether an output belongs to a family whose records are single images."""
    return place.asset.key.partition("/")[0] in families_with_records("image")


def _find_equal_images(home: LineageOutputs, checksums: Collection[str]) -> set[int]:
    """Return the ids of the images with some checksums, whatever their names, captions and catalogues."""
    places = filter(_lists_images, home.curated if checksums else ())
    rows = (row for place in places for row in catalogue_rows(place, {"sha256": Among(checksums)}))
    return {row["sample_id"] for row in rows}


def _select_requested_images(home: LineageOutputs, fates: Iterable[Fate], ids: Collection[int]) -> set[int]:
    """Return the ids of the images to forget, given that a file path may have held several over time.

    For each record's location, the images in `ids` are chosen, from current outputs if possible. If none is
    in `ids`, all images that were ever at that location are chosen.
    """
    by_record = defaultdict[frozenset[str], list[Fate]](list)
    for fate in fates:
        if fate.place.asset.key in SCORED or (home.lacks_inputs(fate.place) and _is_image(fate)):
            by_record[fate.records].append(fate)
    meant: list[Fate] = []
    for some in by_record.values():
        named = [fate for fate in some if fate.row["sample_id"] in ids]
        meant += [fate for fate in named if fate.place.folder not in home.stale] or named or some
    return {fate.row["sample_id"] for fate in meant}


def _add_duplicates(home: LineageOutputs, uri: str, ids: set[int]) -> set[int]:
    """Return the image ids together with the ids of their exact and near duplicates.

    Duplicates are found by their signatures, and in curation's own deduplication results.
    """
    images = ForgottenImages(signatures_of(uri, ids))
    found = ids.union(*map(images.select_images, read_all_signatures(uri) if ids else ()))
    conditions: dict[str, Condition] = dict.fromkeys(_RELATED, Among(found))
    for place in (place for place in home.curated if place.folder not in home.stale):
        for row in catalogue_rows(place, conditions):
            if row["reason"] in ("exact_duplicate", "near_duplicate") and row.get("sha256"):
                found |= {row[name] for name in _RELATED if row.get(name) is not None}
    return found


def _find_rejected_copies(home: LineageOutputs, ids: set[int]) -> set[int]:
    """Return the ids of the further records that curation has rejected as copies of some records.

    The next run would keep such a copy in place of its forgotten original. Copies of copies are included, and
    semantic duplicates are not. A stale output is searched only if no current output has replaced it.
    """
    current = {(one.asset.key, one.partition) for one in home.curated if one.folder not in home.stale}
    places = [
        one
        for one in home.curated
        if one.folder not in home.stale or (one.asset.key, one.partition) not in current
    ]
    found, new = set(ids), ids
    while new:
        rows = (row for place in places for row in catalogue_rows(place, {"duplicate_of": Among(new)}))
        copies = (row for row in rows if row["reason"] in _COPY_REASONS and row.get("similarity") is None)
        new = {row["sample_id"] for row in copies} - found
        found |= new
    return found - ids


def to_forget(home: str, plan: RecordTrace) -> list[Forgotten]:
    """Build the entries to add to the home's list of forgotten documents, one per sample, sorted by id."""
    records: dict[str, set[str]] = defaultdict(set)
    families: dict[str, str] = {}
    traced_folders = {fate.place.folder for fate in plan.fates}
    read = [fate for fate in plan.fates if traced_folders.isdisjoint(input_folders(fate.place))]
    names = {record: fate.row["source"] for fate in reversed(read) for record in fate.records}
    names |= {record: fate.row["source"] for fate in read if is_first(fate.place) for record in fate.records}
    # A record that is downloaded, and later cut into pieces, has its own id only at the measuring stage.
    cut = {SOURCE_SPECS[name].measuring_stage for name, spec in SPECS.items() if spec.piece_stage}
    measured = [fate for fate in plan.fates if fate.place.asset.key in cut]
    for fate in read + measured + [document.fate for document in plan.documents]:
        records[fate.sample_id] |= {names[record] for record in fate.records}
        families[fate.sample_id] = fate.place.asset.key.partition("/")[0]
    for image in plan.embedded:
        records[format_id(image.image_id)].add(image.name)
        families[format_id(image.image_id)] = image.family
    for file in plan.files:
        records[format_id(file.image_id)].add(file.name)
        families.setdefault(format_id(file.image_id), BASE_FAMILY)
    # Collect the checkpoints that were trained on each sample, including those already on the home's list.
    saw: dict[str, set[str]] = defaultdict(set)
    for id_, known in read_forgotten(home).items():
        saw[id_].update(known.checkpoints)
    traced = [(document.fate.sample_id, one) for document in plan.documents for one in document.checkpoints]
    for id_, checkpoint in (pair for pair in traced if pair[1].saw):
        saw[id_].add(checkpoint.folder)
    unread = {(id_, checkpoint.folder) for id_, checkpoint in traced if not checkpoint.saw}
    for folder, samples in _samples_seen_by_checkpoints(home, set(map(parse_id, records))).items():
        for id_ in map(format_id, samples):
            if (id_, folder) not in unread:
                saw[id_].add(folder)
    return [
        Forgotten(
            sample_id=id_,
            family=families[id_],
            records=tuple(sorted(records[id_])),
            checkpoints=tuple(sorted(saw[id_])),
        )
        for id_ in sorted(records)
    ]


def add_checkpoints(home: str, entries: Sequence[Forgotten]) -> list[Forgotten]:
    """Return entries for the list of forgotten documents, each with the checkpoints whose packs have it."""
    seen = sorted(_samples_seen_by_checkpoints(home, {parse_id(one.sample_id) for one in entries}).items())
    return [
        one.model_copy(
            update={"checkpoints": tuple(at for at, ids in seen if parse_id(one.sample_id) in ids)}
        )
        for one in entries
    ]


def find_copies(
    home: LineageOutputs, plan: RecordTrace, forgotten: Collection[str], search: ImageSearch | None = None
) -> list[Copy]:
    """Return the duplicates of the forgotten records that will remain, so that the user can review them.

    These are the cropped and framed copies that curation has not rejected in the records' favour,
    the records' semantic duplicates, and the samples that curation has kept in the records' place.

    Args:
        home: the finished outputs.
        plan: the trace of the records to forget.
        forgotten: the ids of all samples that will be forgotten once the plan is applied.
        search: the search for altered copies that curation has not linked to the records. The caller passes
            it, because this layer may not load OpenCV.
    """
    own = {fate.row["source"] for fate in plan.fates}
    hashes = {one for fate in plan.fates for one in _list_checksums(fate.row)}
    related = {fate.row[name] for fate in plan.fates for name in _RELATED if fate.row.get(name) is not None}
    if search and (images := {fate.row["sample_id"] for fate in plan.fates if _is_image(fate)}):
        related |= search(_list_score_tables(home), images)
    found: dict[str, Row] = {}
    asked: set[int] = set()
    # Repeat the search, because a copy may itself have been rejected as a duplicate of a record in an earlier
    # drop.
    while asked != related:
        asked = set(related)
        conditions: dict[str, Condition] = {"sha256": Among(hashes), **dict.fromkeys(_RELATED, Among(asked))}
        for place in home.curated:
            for row in catalogue_rows(place, conditions):
                related.update(row[name] for name in _RELATED if row.get(name) is not None)
                found[row["source"]] = row
    equal = {source for source, row in found.items() if not hashes.isdisjoint(_list_checksums(row))}
    return [
        Copy(format_id(row["sample_id"]), source, source in equal, row["status"], row["reason"])
        for source, row in sorted(found.items())
        if source not in own and format_id(row["sample_id"]) not in forgotten
    ]


def _list_checksums(row: Row) -> list[str]:
    """Return the SHA-256 of each file of a catalogue row. An edit has several images."""
    value = row.get("sha256")
    return value if isinstance(value, list) else [value] if value else []


def _list_score_tables(home: LineageOutputs) -> list[str]:
    """Return the URIs of the per-shard tables in which the home's outputs store the measures of images."""
    scored = (place for place in home.curated if place.asset.key in SCORED)
    uris = (storage.join(place.folder, path) for place in scored for path in files(place, "data/"))
    return [uri for uri in uris if uri.endswith(".scores.parquet")]


def kept_in(plan: RecordTrace) -> list[str]:
    """Return the curation and token folders that still hold data from the traced records, inputs first.

    Packs are not included, because they are rebuilt. Each folder has at least a catalogue row, and most also
    have tars, thumbnails, texts or contact sheets.
    """
    curated = [fate.place.folder for fate in plan.fates]
    return list(dict.fromkeys(curated + [row.folder for d in plan.documents for row in d.tokens]))


def checkpoints_before(project: Project) -> dict[str, tuple[str, ...]]:
    """Return, for each forgotten sample, the checkpoint folders that had already been trained on it."""
    listed = read_forgotten(project.home)
    return {id_: listed[id_].checkpoints if id_ in listed else () for id_ in project.recipe.forgotten}


def packed_stages(project: Project) -> list[str]:
    """Return the asset keys `packs/<stage>` of the recipe's stages that have ever been packed, in order."""
    made = {folder.rsplit("/", 2)[1] for folder in _outputs(project.home, "packs")}
    return [f"packs/{stage}" for stage in project.recipe.stages if stage in made]


def superseded_packs(project: Project, places: Iterable[Place]) -> list[str]:
    """Return the folders of packs that the recipe no longer uses and that contain forgotten documents.

    Unused folders without a manifest are always included, because their packing or their removal was
    interrupted.

    Args:
        project: the project that the packs belong to.
        places: the output locations of the current recipe.
    """
    current = {place.folder for place in places}
    forgotten = pa.array([int(id_, 16) for id_ in project.recipe.forgotten], pa.uint64())
    found = []
    for folder, paths in _outputs(project.home, "packs").items():
        if folder in current:
            continue
        uris = (storage.join(folder, path) for path in paths if path.startswith((PACKS, HELD_OUT)))
        if MANIFEST not in paths or any(contains_any(uri, forgotten) for uri in uris):
            found.append(folder)
    return found


def contains_any(uri: str, ids: pa.Array) -> bool:
    """Return whether a file of packs has a document with, or made from, any of the sample ids."""
    with open_table(uri) as parquet:
        columns = [f"documents.list.element.{name}" for name in ("sample_id", "origins.list.element")]
        for batch in parquet.iter_batches(256, columns=columns, use_threads=False):
            # A piece of a long text has the text's id among its origins. The oldest packs have no origins.
            own, *origins = pc.list_flatten(batch["documents"]).flatten()
            if any(pc.any(pc.is_in(some, ids)).as_py() for some in (own, *map(pc.list_flatten, origins))):
                return True
        return False


def remove_packs(folder: str) -> None:
    """Delete a folder of packs. The manifest goes first, so an interrupted removal never looks finished."""
    storage.remove(storage.join(folder, MANIFEST))
    storage.remove(folder)


def _outputs(home: str, area: str) -> dict[str, list[str]]:
    """Return the relative file paths of every output in an area, finished or not, by output folder.

    Args:
        home: the home that contains the area.
        area: a top-level folder such as `packs`, with the layout `<stage>/<fingerprint>/`. Files outside this
            layout are ignored.
    """
    root = storage.join(home, area)
    found: dict[str, list[str]] = defaultdict(list)
    for file in storage.list_files(root):
        name, *rest = file.uri[len(root) + 1 :].split("/", 2)
        if len(rest) == 2:
            found[storage.join(root, name, rest[0])].append(rest[1])
    return found


def _samples_seen_by_checkpoints(home: str, ids: Collection[int]) -> dict[str, set[int]]:
    """Return the subset of `ids` that each finished training in a home may have seen, by checkpoint folder.

    This covers the trainings of all recipes. A checkpoint may have seen everything in the packs that its
    manifest names, and everything that the checkpoint it starts from has seen. Packs that no longer exist
    cannot be checked.
    """

    def published(area: str) -> dict[str, Manifest]:
        outputs = _outputs(home, area).items()
        return {folder: read_manifest(folder) for folder, paths in outputs if MANIFEST in paths}

    found: dict[tuple[str, str], set[int]] = defaultdict(set)  # The keys are an asset key and a content hash.
    for folder, manifest in published("packs").items():
        for path in manifest.paths(".parquet"):
            if path.startswith(CATALOGUE):
                uri = storage.join(folder, path)
                rows = matching(uri, {"sample_id": Among(ids)}, ["sample_id", "status"])
                kept = {row["sample_id"] for row in rows if row["status"] == "kept"}
                found[manifest.asset, manifest.hash] |= kept
    trained = published("checkpoints")
    # Each round propagates the ids at least one stage further, whatever the order of the trainings.
    for _ in trained:
        for manifest in trained.values():
            for asset, contents in manifest.metadata.get(INPUTS, {}).items():
                for content in contents:
                    found[manifest.asset, manifest.hash] |= found[asset, content]
    return {folder: found[manifest.asset, manifest.hash] for folder, manifest in trained.items()}


def _refers_to(text: str, forgotten: Forgotten) -> bool:
    """Return whether a user's text is a prefix of a forgotten document's id, or names one of its records."""
    begins = ID.fullmatch(text) is not None and forgotten.sample_id.startswith(text.lower())
    names = [name for record in forgotten.records for name in video_names(record)]
    ends = ((one, other) for name in names for one, other in ((text, name), (name, text)))
    return begins or any(one == other or one.endswith((f"/{other}", f"#{other}")) for one, other in ends)
