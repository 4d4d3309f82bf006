"""This module finds forgotten images by their bytes, wherever a home stores them.

Lineage follows names from one catalogue to the next, so it misses an image whose catalogues `clean` has
removed, or whose record had another name. The searches here use only the images' content and sample ids, and
read the files that exist, whether or not their output is finished.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import pyarrow as pa

from nextscale.assets.home.forgotten import Forgotten, read_forgotten
from nextscale.assets.home.forgotten_checksums import read_checksums
from nextscale.assets.home.forgotten_images import build_signatures
from nextscale.assets.home.images.contents import iter_contents, list_sizes
from nextscale.assets.lineage.embedded_images import iter_embedded_images
from nextscale.assets.lineage.home import LineageOutputs, catalogue_rows
from nextscale.assets.lineage.match import Among, Condition, Showing, matching
from nextscale.infra.families import families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import open_table
from nextscale.jobs.common.formats.tar_index import IMAGES, DamagedTarError, Member, TarIndex
from nextscale.jobs.common.formats.tar_reader import read_stored
from nextscale.jobs.curate.forgotten import ForgottenImages

IMPORTED_RECORDS = ".records.parquet"
"""The suffix of the tables in which a home stores the files that a plug-in has supplied."""


@dataclass(frozen=True)
class Takedowns:
    """Everything by which a home's forgotten data is recognised."""

    keys: frozenset[str]
    """The hex ids of the forgotten samples, with which the names of their tar members start."""
    signatures: pa.Table
    """The table of `forgotten_images.py`."""
    shown: frozenset[bytes]
    """The checksums of all images of forgotten documents. A remaining document may show such an image too."""

    @classmethod
    def read(cls, home: str) -> Takedowns:
        """Read the takedowns of a home."""
        return cls(frozenset(read_forgotten(home)), build_signatures(home), frozenset(read_checksums(home)))

    @cached_property
    def ids(self) -> pa.Array:
        """The ids of the forgotten samples, as unsigned integers."""
        return pa.array(sorted(map(parse_id, self.keys)), pa.uint64())

    @cached_property
    def checksums(self) -> frozenset[bytes]:
        """The binary SHA-256 of each forgotten file. No document may keep such a file."""
        rows = self.signatures.to_pylist()
        images = [*rows, *(file for row in rows for file in row.get("files") or ())]
        return frozenset(bytes.fromhex(one["sha256"]) for one in images if one["sha256"])

    @cached_property
    def matcher(self) -> ForgottenImages:
        """The matcher with which curation recognises forgotten clips, and copies of forgotten images."""
        return ForgottenImages(self.signatures)

    def select_documents(self, index: TarIndex) -> set[str]:
        """Return the hex ids of a tar's documents that are forgotten, or are made from a forgotten image."""
        found = set()
        for member in index.members:
            key = get_key(member)
            if key in self.keys or member.sha256 in self.checksums or self._has_forgotten_parent(member):
                found.add(key)
        return found

    def is_leftover(self, member: Member) -> bool:
        """Return whether a member that no output uses belonged to a forgotten document."""
        return get_key(member) in self.keys or member.sha256 in self.checksums or member.sha256 in self.shown

    def is_forgotten_file(self, data: bytes) -> bool:
        """Return whether some bytes are exactly a forgotten file."""
        return hashlib.sha256(data).digest() in self.checksums

    def _has_forgotten_parent(self, member: Member) -> bool:
        if not (member.content and b'"parents":["' in member.content):
            return False
        return not self.keys.isdisjoint(_read_document(member).get("metadata", {}).get("parents") or ())


def get_key(member: Member) -> str:
    """Return the hex id of the document under which a tar member is stored."""
    return member.name.partition(".")[0]


def find_unlisted(home: LineageOutputs, takedowns: Takedowns, tars: Iterable[TarIndex]) -> list[Forgotten]:
    """Return an entry for each sample that has a forgotten image, but is not on the list of takedowns."""
    found = dict[str, tuple[str, str]]()
    for index in tars:
        keys = takedowns.select_documents(index) - takedowns.keys
        for member in (one for one in index.members if one.is_document and get_key(one) in keys):
            if "sample_id" in (document := _read_document(member)):
                name = document["metadata"].get("source", "")
                found[get_key(member)] = document["family"], name
    found |= {format_id(id_): record for id_, record in _search_catalogues(home, takedowns).items()}
    return [
        Forgotten(sample_id=key, family=family, records=(name,) if name else ())
        for key, (family, name) in sorted(found.items())
        if key not in takedowns.keys
    ]


def _search_catalogues(home: LineageOutputs, takedowns: Takedowns) -> dict[int, tuple[str, str]]:
    """Return the family and the name of each catalogue row that has a forgotten file, by sample id."""
    checksums, found = {one.hex() for one in takedowns.checksums}, dict[int, tuple[str, str]]()
    videos = Among(filter(None, takedowns.signatures["video_sha256"].to_pylist()))
    for place in home.curated:
        family = place.asset.key.partition("/")[0]
        rows = list(catalogue_rows(place, match_checksums(checksums), ["sample_id", "source", "stage"]))
        rows += filter(takedowns.matcher.overlaps_clip, catalogue_rows(place, {"sha256": videos}))
        found |= {row["sample_id"]: (family, row["source"]) for row in rows}
    image_ids = {int(one[:16], 16) for one in checksums}
    embedded = (one for one in (iter_embedded_images(home) if image_ids else ()) if one.image_id in image_ids)
    return {one.record_id: (one.family, "") for one in embedded} | found


def match_checksums(checksums: Collection[str]) -> dict[str, Condition]:
    """Return the conditions for the catalogue rows that have a file with one of some hex checksums."""
    return {"sha256": Among(checksums), "pictures": Showing(*checksums)}


def list_shown_images(tars: Iterable[TarIndex], keys: Collection[str]) -> set[bytes]:
    """Return the checksums of the images of some documents, given by their hex ids."""
    members = (one for index in tars for one in index.members)
    return {one.sha256 for one in members if not one.is_document and get_key(one) in keys}


def list_stored_frames(home: str, takedowns: Takedowns) -> set[bytes]:
    """Return the checksums of the frames and documents of forgotten clips in `shared-images/`.

    A frame has no signature, but a tar that was moved whole still has the document that names its clip.
    """
    clips, found = set(filter(None, takedowns.signatures["clip"].to_pylist())), set[bytes]()
    drops = storage.list_folders(storage.join(home, IMAGES)) if clips else []
    videos = (one for one in drops if one.rpartition("-")[0] in families_with_records("video"))
    files = list_sizes(*(storage.join(home, IMAGES, one) for one in videos))
    for index in (one for one in iter_contents(files) if one.uri in files):
        for member in (one for one in index.members if one.is_document):
            with suppress(DamagedTarError):
                if json.loads(read_stored(member))["metadata"].get("source") in clips:
                    found.update(one.sha256 for one in index.members if get_key(one) == get_key(member))
    return found


def iter_curated_tars(*folders: str) -> Iterator[TarIndex]:
    """Yield the members of each tar of documents below some folders. Downloads are left out."""
    for folder in folders:
        files = list_sizes(folder).items()
        yield from iter_contents({uri: size for uri, size in files if not is_download(uri)})


def is_download(uri: str) -> bool:
    """Return whether a file or folder belongs to the downloads of a URL list."""
    return "/fetched/" in uri.rpartition("/curated/")[2]


def is_binary(kind: pa.DataType) -> bool:
    """Return whether a column holds bytes or lists of bytes, such as thumbnails, embeddings or tokens."""
    inner = kind.value_type if pa.types.is_list(kind) else kind
    return bool(pa.types.is_binary(inner) or pa.types.is_large_binary(inner))


def find_names(folder: str, ids: pa.Array) -> set[str]:
    """Return the record names of some samples in an output's catalogue, if it has one."""
    if not storage.exists(uri := storage.join(folder, CATALOGUE)):
        return set()
    rows = matching(uri, {"sample_id": Among(ids.to_pylist())}, ["source"])
    return {row["source"] for row in rows if row.get("source")}


def has_binary_data(uri: str, ids: pa.Array) -> bool:
    """Return whether a table of an output has a thumbnail, an embedding or tokens of one of some samples.

    A table without sample ids is searched for the samples' names in the output's catalogue.
    """
    with open_table(uri) as parquet:
        schema = parquet.schema_arrow
    if not (columns := [field.name for field in schema if is_binary(field.type)]):
        return False
    if "sample_id" in schema.names:
        condition = {"sample_id": Among(ids.to_pylist())}
    else:
        condition = {"source": Among(find_names(uri.rpartition("/data/")[0], ids))}
    return any(any(row.values()) for row in matching(uri, condition, columns))


def find_rows_with_files(uri: str, is_wanted: Callable[[bytes], bool]) -> set[str]:
    """Return the record names of a table's rows that store a file for whose bytes `is_wanted` is true.

    This reads the whole table. A row without a `source` has an empty name.
    """
    found = set()
    with open_table(uri) as parquet:
        for batch in parquet.iter_batches(64, use_threads=False):
            for row in batch.to_pylist():
                if any(map(is_wanted, _iter_bytes(row))):
                    found.add(str(row.get("source", "")))
    return found


def _iter_bytes(value: object) -> Iterator[bytes]:
    if isinstance(value, bytes):
        yield value
    elif isinstance(value, list | dict):
        for one in value.values() if isinstance(value, dict) else value:
            yield from _iter_bytes(one)


def _read_document(member: Member) -> dict[str, Any]:
    return dict(json.loads(member.content or b"{}"))
