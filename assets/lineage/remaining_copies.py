"""This module searches a home for copies of forgotten images, to check the work of a purge.

The search starts from a listing of the whole home, so it also covers the files that no purge may change, such
as an export inside the home.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

import pyarrow as pa

from nextscale.assets.home.forgotten_images import SIGNATURES
from nextscale.assets.home.images.contents import iter_contents
from nextscale.assets.home.images.references import locate_output, read_layout
from nextscale.assets.lineage.by_content import (
    IMPORTED_RECORDS,
    Takedowns,
    find_rows_with_files,
    has_binary_data,
    is_download,
)
from nextscale.assets.lineage.forget import contains_any
from nextscale.assets.lineage.match import Among, matching
from nextscale.assets.pack.packing import HELD_OUT, PACKS
from nextscale.infra.files import storage
from nextscale.infra.files.walk import BROKEN_LINK
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.jobs.common.formats.tar_index import IMAGES, INDEX, with_suffix
from nextscale.jobs.ingest.sources.fetched import LEDGER, URL_LEDGER
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.survey.tree import HOME_AREAS

_FIX_OWN_FILE = "is not one of nextscale's outputs; delete it or write it again"
_FIX_OUTPUT = "could not be purged; delete the folder of its output"
_FIX_DOWNLOAD = "is an unfinished download or import; finish it with `nextscale run`, and purge again"


def find_remaining_copies(
    home: str, takedowns: Takedowns, is_copy: Callable[[bytes], bool], sources: Sequence[str] = ()
) -> dict[str, str]:
    """Return each file of a home that has forgotten image data or cannot be checked, with advice.

    Args:
        is_copy: the test for the images in the user's own files. Checksums are not enough for these, because
            an export removes the metadata of its images.
        sources: the folders of the user's sources. A source inside the home is skipped.
    """
    own = tuple(f"{home}/{area}/" for area in HOME_AREAS)
    skipped = tuple(f"{one}/" for one in sources if f"{one}/".startswith(f"{home}/"))
    listed, left_out = storage.list_everything(home)
    files = {
        one.uri: one.bytes for one in listed if one.uri.startswith(own) or not one.uri.startswith(skipped)
    }
    links = (uri for uri, why in left_out.items() if why == BROKEN_LINK and f"{uri}/".startswith(own))
    found = dict.fromkeys(
        links, "is a broken link, behind which outputs may be; mount its target, or delete it"
    )

    def note_damage(uri: str) -> None:
        found[uri] = "is damaged, so it cannot be checked; delete it"

    def advise(uri: str) -> str:
        if not uri.startswith(own):
            return _FIX_OWN_FILE
        is_copy_of_source = is_download(uri) or "/imported/" in uri.removeprefix(home)
        is_finished = f"{locate_output(uri)}/{MANIFEST}" in files
        return _FIX_DOWNLOAD if is_copy_of_source and not is_finished else _FIX_OUTPUT

    with_copies = [*_search_tars(home, files, takedowns, note_damage)]
    for uri in files:
        try:
            path = uri.removeprefix(f"{home}/")
            if (
                _search_output(uri, path, files, takedowns)
                if uri.startswith(own)
                else _search_own_file(uri, path, is_copy)
            ):
                with_copies.append(uri)
        except pa.ArrowException:
            note_damage(uri)
    return dict(sorted((found | {uri: advise(uri) for uri in with_copies}).items()))


def _search_tars(
    home: str, files: Mapping[str, int], takedowns: Takedowns, on_damage: Callable[[str], None]
) -> Iterator[str]:
    """Yield the tars with a forgotten document or image. Finished downloads are checked by their ledgers."""
    finished = {uri.rpartition("/")[0] for uri in files if uri.endswith(f"/{MANIFEST}")}
    searched = {
        uri: size for uri, size in files.items() if not (is_download(uri) and locate_output(uri) in finished)
    }
    candidates, used, elsewhere = dict[bytes, set[str]](), set[bytes](), set[str]()
    for index in iter_contents(searched, on_damage):
        elsewhere.update(tar for tar in index.tars if not tar.startswith(f"{home}/"))
        if not index.uri.startswith(f"{home}/{IMAGES}/"):
            if takedowns.select_documents(index):
                yield index.uri if index.uri in files else with_suffix(index.uri, INDEX)
            used.update(one.sha256 for one in index.members if one.tar and one.sha256 in takedowns.shown)
            continue
        for member in index.members if index.uri in files else ():
            if member.sha256 in takedowns.checksums:
                yield index.uri
            elif member.sha256 in takedowns.shown:
                candidates.setdefault(member.sha256, set()).add(index.uri)
    # An image of a forgotten document may stay if another document shows it, as a site's logo does.
    yield from (tar for checksum, tars in candidates.items() if checksum not in used for tar in tars)
    # A linked output uses the tars of another home.
    for tar in filter(storage.exists, sorted(elsewhere)):
        if any(one.sha256 in takedowns.checksums for one in read_layout(tar)):
            yield tar


def _search_own_file(uri: str, path: str, is_copy: Callable[[bytes], bool]) -> bool:
    """Return whether a user's table or image file has forgotten image data. `path` starts at the home."""
    if split(path)[1] in PICTURES:
        return is_copy(storage.read_bytes(uri))
    return path.endswith(".parquet") and path != SIGNATURES and bool(find_rows_with_files(uri, is_copy))


def _search_output(uri: str, path: str, files: Collection[str], takedowns: Takedowns) -> bool:
    """Return whether a table of an output has forgotten image data. `path` starts at the home."""
    if not path.endswith(".parquet") or path.endswith(MANIFEST):
        return False
    if path.startswith("packs/"):
        return any(f"/{one}" in path for one in (PACKS, HELD_OUT)) and contains_any(uri, takedowns.ids)
    if path.endswith((LEDGER, URL_LEDGER)):
        rows = matching(uri, {"sha256": Among(one.hex() for one in takedowns.checksums)}, ["tar"])
        return f"{locate_output(uri)}/{MANIFEST}" in files and any(row["tar"] for row in rows)
    if path.endswith(IMPORTED_RECORDS):
        return bool(find_rows_with_files(uri, takedowns.is_forgotten_file))
    return path.startswith(("curated/", "tokens/")) and has_binary_data(uri, takedowns.ids)
