"""Guess what a file contains from its first members or rows, and which kind of source can read it."""

from __future__ import annotations

import json
import re
import tarfile
import zipfile
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import islice
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import is_pointer
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.document import Family
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES
from nextscale.jobs.ingest.sources.files import why_damaged
from nextscale.jobs.ingest.sources.layouts.tars import iter_headers, open_tar
from nextscale.jobs.ingest.sources.mapped.cells import IMAGE_START, as_media, has_column, is_url
from nextscale.jobs.ingest.sources.names import PICTURES
from nextscale.jobs.ingest.sources.readers.messages import MESSAGE_KEYS
from nextscale.jobs.ingest.sources.settings import as_names
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.parquet_sample import sample_parquet
from nextscale.jobs.ingest.sources.survey.presets import PRESETS, Reading
from nextscale.jobs.ingest.sources.survey.roles import (
    AUXILIARY,
    IMAGE_NAME,
    find_embedded_images,
    guess_captioned,
    guess_readings,
    names_local_images,
    with_fetch,
)
from nextscale.jobs.ingest.sources.table_reader import iter_table
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar
from nextscale.jobs.ingest.sources.tabular.columns import column_key, format_columns
from nextscale.jobs.ingest.sources.tabular.list_columns import (
    Rows,
    columns_of,
    likeliest_captions,
    name_columns,
    path_columns,
    texts_in,
)
from nextscale.jobs.ingest.sources.tabular.parallel_columns import USUAL_COLUMNS, find_parallel_columns
from nextscale.jobs.ingest.sources.text_files.delimited import open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_zipped_json
from nextscale.jobs.ingest.sources.text_files.lines import read_head


@dataclass(frozen=True)
class Contents:
    """A guess at the data in a set of files, with the family and kind of source that can read them.

    `holds` names the data for messages. If no source can read the files, `fix` tells the user what to do.
    """

    holds: str
    family: Family | None = None
    kind: str = ""
    columns: tuple[tuple[str, Any], ...] = field(default=(), hash=False)
    """The additional source settings that the files need, such as column names, as key-value pairs."""
    names_files: bool = False
    """Whether the files are indexes that refer to the images, videos and tars beside them."""
    fix: str = ""
    others: tuple[Contents, ...] = field(default=(), compare=False)
    """The other plausible ways to read the same files."""
    is_certain: bool = field(default=True, compare=False)
    """Whether the roles of the columns or folders are known, rather than guessed from their names."""
    is_likely: bool = field(default=False, compare=False)
    """Whether the content of the files speaks for this reading, so that choosing another gets a warning."""


UNKNOWN = Contents("")
IMAGES = Contents("images", "t2i", "folder")
VIDEOS = Contents("videos", "video", "folder")
PAGES = Contents("their images", "web", "pages")
URLS = Contents("URLs of images", "t2i", "urls")
PATHS = Contents(
    "paths of images or videos", fix="Use a folder that also contains the files that they name, unpacked"
)
DOCUMENTS = Contents("interleaved documents", "web", "obelics")
PACKED_DOCUMENTS = Contents(
    "interleaved documents",
    fix="Unpack them, and join their JSON files into one JSON Lines file beside the images",
)
DAMAGED = Contents("damage", fix="Download or copy them again")
LONE_TEXTS = Contents(
    "", fix="Captions need images of the same name; for sources.text, convert texts to JSON lines"
)

UNKNOWN_COLUMNS = "No column seems to hold images, paths, URLs or texts; `kind: table` can name their roles"

_POINTERS = Contents("only Git LFS pointers", fix="Download their content: git lfs pull")
_UNIWORLD = Contents("edits of UniWorld-V1", "edit", "uniworld", names_files=True)
_LLAVA = Contents("dialogues of LLaVA-OneVision", "understanding", "llava_onevision", names_files=True)
_CHATS = Contents("text dialogues", "text", "messages")
_REALEDIT = Contents("edits of RealEdit", "edit", "realedit", names_files=True)
_OBELICS = Contents("pages of OBELICS", "web", "obelics")
_MMC4 = Contents("interleaved pages of MMC4", "web", "mmc4")
_WHOLE_PAGES = Contents("interleaved pages of OmniCorpus-CC", "web", "omnicorpus_cc")
_OMNICORPUS = Contents("pages of OmniCorpus-CC", "subject", "omnicorpus", others=(_WHOLE_PAGES,))

_BY_TYPE = {
    FileType.IMAGE: IMAGES,
    FileType.VIDEO: VIDEOS,
    FileType.ARCHIVE: Contents("", fix="Unpack them first"),
    FileType.SPREADSHEET: Contents("", fix="Save them as CSV or .xlsx"),
    FileType.DATABASE: Contents("", fix="Export their records to WebDataset tars or Parquet"),
}

_PUBLISHED = {
    FileType.PARQUET: {
        "jpg blip2_caption": Contents("images of CommonCatalog", "t2i", "common_catalog"),
        "image conversations data_source": _LLAVA,
        "url url_highres": Contents("URLs of Megalith-10M", "t2i", "megalith"),
        "url text clip_similarity_vitb32": Contents("URLs of COYO-700M", "t2i", "coyo"),
        "url caption punsafe": Contents("URLs of Re-LAION", "t2i", "relaion"),
        "images texts general_metadata": _OMNICORPUS,
        "id images texts": Contents("videos of OmniCorpus-YT", "video", "omnicorpus_yt", names_files=True),
        "images texts": _OMNICORPUS,
    },
    FileType.JSON: {
        "input_prompt input_image output_image": Contents(
            "edits of ShareGPT-4o-Image", "edit", "sharegpt4o", names_files=True
        ),
        "images annotations": PATHS,
        "text warc_record_id": Contents("texts of Nemotron-CC", "text", "nemotron_cc"),
        "image instruction reasoning": Contents(
            "reasoning for images", "thinking", "jsonl", names_files=True
        ),
    },
    FileType.CSV: {
        "videoID timestamp caption": Contents("clips of Koala-36M", "video", "koala", names_files=True),
        "input_image_name instruction": _REALEDIT,
        "orig_img instruction": _REALEDIT,
    },
}
"""The published datasets that are recognised, keyed by file type and by their identifying columns.

The first match is used.
"""

_TEXTS = ("text", "content", "rawcontent", "document", "body")
_MEDIA_ID = re.compile(r"(image|img|photo|video|vid|clip)(id|name|key)?")
_URL = re.compile(r"\s*https?://", re.IGNORECASE)

_ROWS, _MEMBERS, _TAR_BYTES = 20, 50, 8 << 20
"""The number of rows, tar members and tar bytes that are inspected to recognise a file."""


@lru_cache(maxsize=1 << 10)
def contents_of(file: FileInfo) -> Contents:
    """Inspect the start of a file, and return what it contains. The result is cached, as discovery repeats.

    Raises:
        UserError: the file cannot be read at the moment, or its format does not match its extension.
    """
    if is_pointer(file):
        return _POINTERS
    type_ = file_type(file.uri)
    try:
        match type_:
            case FileType.TAR:
                return _of_tar(file.uri)
            case FileType.ZIP if is_zipped_json(file.uri) and _is_mmc4(_json_rows(file.uri)):
                return _MMC4
            case FileType.ZIP:
                return _of_zip(file.uri)
            case FileType.PARQUET | FileType.ARROW:
                return _of_rows(FileType.PARQUET, _parquet_rows(file.uri))
            case FileType.JSON:
                is_array = file.uri.lower().endswith(".json") and read_head(file.uri).lstrip()[:1] != b"{"
                return _of_rows(type_, _json_rows(file.uri), is_array)
            case FileType.CSV | FileType.WORKBOOK | FileType.TEXT:
                rows = [row.cells for row in islice(open_table(file.uri).rows(), _ROWS)]
                return _of_rows(type_ if type_ is FileType.TEXT else FileType.CSV, rows)
            case FileType.OTHER if file.bytes and IMAGE_START.match(storage.read_range(file.uri, 0, 12)):
                return IMAGES
    except Exception as error:
        why_damaged(error, "")
        return DAMAGED if is_columnar(file.uri) else UNKNOWN
    return _BY_TYPE.get(type_, UNKNOWN)


def describes_media(file: FileInfo) -> bool:
    """Return whether a table that `contents_of` takes for texts has a column such as `image_id`."""
    read_rows = (
        _parquet_rows if is_columnar(file.uri) else {FileType.JSON: _json_rows}.get(file_type(file.uri))
    )
    try:
        return read_rows is not None and any(
            map(_MEDIA_ID.fullmatch, map(column_key, columns_of(read_rows(file.uri))))
        )
    except Exception as error:
        why_damaged(error, "")
        return False


def _of_tar(uri: str) -> Contents:
    types: Counter[FileType] = Counter()
    rows: list[dict[str, Any]] = []
    # A truncated tar is judged by the members before the cut.
    with suppress(tarfile.TarError), storage.open_input(uri) as stream, open_tar(stream, "r|") as tar:
        shown = (one for one in iter_headers(tar) if one.isreg() and not storage.is_leftover(one.name))
        for header in islice(shown, _MEMBERS):
            types[type_ := file_type(header.name)] += 1
            if header.name.rpartition("/")[2] in ("metadata.csv", "metadata.jsonl"):
                return Contents("an imagefolder", fix="Unpack them, and use kind: folder")
            if header.offset_data + header.size > _TAR_BYTES:
                break
            if type_ is FileType.JSON and len(rows) < _ROWS and (content := tar.extractfile(header)):
                rows += _parse_member(content.read(MAX_CAPTION_BYTES))
    if not types:
        return DAMAGED
    if find_parallel_columns(rows):
        return PACKED_DOCUMENTS
    if not types[FileType.IMAGE] and not types[FileType.VIDEO]:
        holds = _of_rows(FileType.JSON, rows).holds if rows else ""
        holds = f"JSON files of {holds}" if holds else "no images or videos at their start"
        return Contents(holds, fix="Unpack them first")
    values = rows[0] if rows else {}
    if {"instruction", "reasoning"} <= values.keys():
        return Contents("reasoning for images", "thinking", "webdataset")
    keys = [] if types[FileType.TEXT] else likeliest_captions([values], ())
    columns = (("caption_key", keys[0]),) if keys and "caption" not in keys else ()
    if 2 * types[FileType.VIDEO] >= types[FileType.IMAGE]:
        return Contents("videos", "video", "webdataset", columns)
    return Contents("images", "t2i", "webdataset", columns)


def _parse_member(data: bytes) -> list[dict[str, Any]]:
    """Return the rows in the start of a JSON member of a tar, which holds one object or one on each line."""
    if whole := _json_object(data):
        return [whole]
    return list(filter(None, map(_json_object, data.splitlines()[:_ROWS])))


def _of_zip(uri: str) -> Contents:
    with storage.open_input(uri) as stream, zipfile.ZipFile(stream) as archive:
        types = Counter(file_type(name) for name in archive.namelist() if not storage.is_leftover(name))
    if types[FileType.IMAGE] > types[FileType.VIDEO]:
        return IMAGES
    return VIDEOS if types[FileType.VIDEO] else Contents("no images or videos", fix="Unpack them first")


def _parquet_rows(uri: str) -> Rows:
    return sample_parquet(uri, _ROWS)


def _json_rows(uri: str) -> Rows:
    return [row.cells for row in islice(iter_table(uri, max_row_bytes=MAX_CAPTION_BYTES), _ROWS)]


def _json_object(data: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(value := json.loads(data), dict):
            return value
    return {}


def _of_rows(type_: FileType, rows: Rows, is_array: bool = False) -> Contents:
    """Recognise a table by its first rows. `is_array` says whether the table is one JSON array."""
    if presets := [preset for preset in PRESETS if type_ is not FileType.TEXT and preset.fits(rows)]:
        found = _of_readings(presets, rows)
        return replace(found, others=(*found.others, _MMC4)) if _is_mmc4(rows) else found
    names = columns_of(rows)
    # OBELICS has the columns of OmniCorpus-CC, but stores its metadata as JSON text.
    if {"images", "texts"} <= set(names) and any(
        "warc_filename" in one for one in _strings(rows, "general_metadata")
    ):
        return replace(_OBELICS, others=(replace(_OMNICORPUS, others=()),))
    if type_ is not FileType.TEXT and (parallel := find_parallel_columns(rows)):
        return _of_documents(type_, rows, parallel)
    keys = set(map(column_key, names))
    for columns, contents in _PUBLISHED.get(type_, {}).items():
        # The Parquet and JSON readers need the exact column names, so only CSV matches in any spelling.
        wanted = columns.split()
        if "texts" in wanted and names_local_images(rows, "images"):  # These texts are captions.
            continue
        if keys.issuperset(map(column_key, wanted)) if type_ is FileType.CSV else set(wanted) <= set(names):
            return contents
    if type_ is FileType.JSON and any(map(_answers_with_image, rows)):
        return _UNIWORLD
    clear, possible = ([], []) if type_ is FileType.TEXT else guess_readings(rows)
    if (
        is_array
        and "conversations" in names
        and not (_are_chats(rows) and not clear)
        and _is_llava(rows, clear)
    ):
        return _LLAVA
    if clear:
        return _of_readings(clear, rows)
    found = _CHATS if _are_chats(rows) else _of_other_rows(type_, rows)
    return replace(found, others=tuple(_of_readings([one], rows) for one in possible)) if possible else found


def _of_documents(type_: FileType, rows: Rows, columns: tuple[str, str]) -> Contents:
    """Describe a table whose `columns` are the parallel lists of its documents' texts and images."""
    images = [one for row in rows for one in as_media(row.get(columns[1])) if one]
    if type_ is FileType.PARQUET and columns == USUAL_COLUMNS and _most(list(map(is_url, images))):
        return _OMNICORPUS
    return replace(DOCUMENTS, names_files=any(isinstance(one, str) and not is_url(one) for one in images))


def _is_mmc4(rows: Rows) -> bool:
    return {"text_list", "image_info"} <= set(columns_of(rows))


def _of_readings(readings: Sequence[Reading], rows: Rows) -> Contents:
    """Describe a table that a source of `kind: table` reads in each of the given ways, the best first."""
    first = with_fetch(readings[0], rows)
    settings = (("columns", dict(first.columns)), *first.settings.items())
    if first.where and all(any(has_column(row, name) for row in rows) for name in first.where):
        settings += (("where", dict(first.where)),)
    others = tuple(_of_readings([one], rows) for one in readings[1:])
    names_files = first.family != "text" and "fetch" not in first.settings
    return Contents(
        first.holds, first.family, "table", settings, names_files, others=others, is_certain=first.is_certain
    )


def _is_llava(rows: Rows, readings: Sequence[Reading]) -> bool:
    """Return whether the dialogues in a JSON array name their images as LLaVA's do: by relative paths."""
    mapped = [name for one in readings[:1] for name in as_names(one.columns.get("images"))]
    paths = [path for row in rows for name in mapped for path in texts_in(row.get(name))]
    has_parts = any(re.search("'role'|<img>", str(row.get("conversations"))) for row in rows)
    is_relative = not any(
        path.startswith("/") or "://" in path or as_media(path) != [path.strip()] for path in paths
    )
    return set(mapped) <= {"image", "images"} and is_relative and not has_parts


def _of_other_rows(type_: FileType, rows: Rows) -> Contents:
    """Recognise a table of captioned images, paths, URLs or texts."""
    names = columns_of(rows)
    embedded = find_embedded_images(rows) if type_ is not FileType.TEXT else []
    binary = [name for name in embedded if isinstance(rows[0].get(name), bytes)]
    if images := [name for name in binary if IMAGE_NAME.search(name)] or binary:
        return _of_images(images, rows)
    if images := [name for name in embedded if not AUXILIARY.search(name)]:
        return replace(_of_readings(guess_captioned(rows, images), rows), names_files=False)
    found = _of_strings(type_, {name: texts for name in names if (texts := _strings(rows, name))})
    # A folder source does not parse a list of paths that a CSV file stores as text, but `kind: table` does.
    may_have_lists = type_ is FileType.CSV and found not in (PATHS, URLS) and not path_columns(rows, PICTURES)
    if may_have_lists and (
        readings := [one for one in guess_captioned(rows, []) if "caption" in one.columns]
    ):
        return _of_readings(readings, rows)
    if found is UNKNOWN and type_ is FileType.CSV and not rows:
        return Contents("no rows", fix="Export the table again")
    if found is UNKNOWN and type_ in (FileType.PARQUET, FileType.CSV):
        return Contents(f"the columns {format_columns(names)}", fix=UNKNOWN_COLUMNS)
    return found


def _are_chats(rows: Rows) -> bool:
    """Return whether rows are text-only chats: they have lists of messages, and none refers to an image."""
    chats = [row[key] for row in rows for key in MESSAGE_KEYS if isinstance(row.get(key), list)]
    has_media = any(name in ("image", "images", "video", "videos", "audios") for name in columns_of(rows))
    return bool(chats) and not has_media and "image>" not in str(chats)


def _answers_with_image(row: Mapping[str, Any]) -> bool:
    turns = row.get("conversations")
    return isinstance(turns, list) and len(turns) > 1 and "image>" in str(turns[-1])


def _of_images(images: list[str], rows: Rows) -> Contents:
    """Describe a Parquet file with image columns, and suggest the column settings that are unambiguous.

    For an ambiguous setting, the reader lists the candidates later.
    """
    is_triplet = {"instruction", "reasoning"} <= rows[0].keys()
    columns = {
        "image_column": images,
        "caption_column": [] if is_triplet else likeliest_captions(rows, images),
    }
    clear = tuple((key, names[0]) for key, names in columns.items() if len(names) == 1)
    if is_triplet:
        return Contents("reasoning for images", "thinking", "parquet", clear)
    return Contents("images", "t2i", "parquet", clear)


def _of_strings(type_: FileType, columns: Mapping[str, list[str]]) -> Contents:
    """Classify a table as holding paths, URLs or texts, from what most values of its string columns are."""
    urls = [name for name, values in columns.items() if _most([bool(_URL.match(one)) for one in values])]
    media = [name for name, values in columns.items() if _most([_is_media(one) for one in values])]
    if urls and type_ is not FileType.JSON:
        # Next to a URL, a file name only says where to save the download.
        media = [name for name in media if name in urls]
    if set(media) - set(urls):
        return PATHS
    text = next((name for key in _TEXTS for name in columns if column_key(name) == key), None)
    if any(file_type(columns[name][0]) is FileType.VIDEO for name in media):
        return Contents("URLs of videos", fix="Download the videos, and set their folder in sources.video")
    # Text datasets often have a URL column for the source page, so URLs alone do not imply images.
    if media or any(text is None or re.search("im(age|g)|photo", name, re.IGNORECASE) for name in urls):
        return URLS
    if text and type_ is FileType.JSON:
        return Contents("texts", "text", "jsonl", (("text_key", text),) if text != "text" else ())
    if text == "text" and type_ is FileType.PARQUET:
        return Contents("texts", "text", "megamath")
    # A table with a column such as `image_id` rather holds the captions of files beside it.
    if text and type_ is not FileType.TEXT and not name_columns([columns]):
        return _of_readings([Reading("texts", "text", {"text": text})], [])
    if text:
        return Contents("texts", fix="Convert them to JSON lines, and set their folder in sources.text")
    return UNKNOWN


def _strings(rows: Rows, name: str) -> list[str]:
    """Return the non-blank strings of a column. A cell that is a list gives its first element."""
    values = (value[0] if isinstance(value := row.get(name), list) and value else value for row in rows)
    return [value for value in values if isinstance(value, str) and value.strip()]


def _is_media(value: str) -> bool:
    return len(value) < 2000 and file_type(value.strip()) in MEDIA


def _most(answers: Sequence[bool]) -> bool:
    return 2 * sum(answers) > len(answers)
