"""Guess the type of a file from its name alone."""

from __future__ import annotations

import re
from enum import StrEnum

from nextscale.jobs.ingest.sources.layouts.tars import is_tar
from nextscale.jobs.ingest.sources.names import CAPTIONS, PICTURES, VIDEOS, split


class FileType(StrEnum):
    """The type of a file, as guessed from its name. Each value is the singular noun used in messages."""

    IMAGE = "image"
    VIDEO = "video"
    TAR = "tar"
    ZIP = "zip file"
    PARQUET = "Parquet file"
    JSON = "JSON file"
    CSV = "CSV or TSV file"
    TEXT = "text file"
    ARCHIVE = "RAR or 7z archive"
    ARROW = "Arrow file"
    WORKBOOK = "Excel workbook"
    SPREADSHEET = "spreadsheet"
    DATABASE = "database or record file"
    PAGE = "page"
    """The type of Markdown and HTML files that were recognised as data. By name, they are documents."""
    DOCUMENT = "document"
    """The type of files that are not data: documentation, settings and code."""
    OTHER = "file"


MEDIA = (FileType.IMAGE, FileType.VIDEO)
TABLES = (FileType.PARQUET, FileType.ARROW, FileType.JSON, FileType.CSV, FileType.WORKBOOK)

_ENDINGS = {
    FileType.IMAGE: " ".join(PICTURES),
    FileType.VIDEO: " ".join(VIDEOS),
    FileType.ZIP: "zip",
    FileType.PARQUET: "parquet parq pq",
    FileType.JSON: "jl json jsonl jsonlines ldjson ndjson",
    FileType.CSV: "csv psv tab tsv",
    FileType.TEXT: " ".join(CAPTIONS),
    FileType.ARCHIVE: "7z rar",
    FileType.ARROW: "arrow feather",
    FileType.WORKBOOK: "xlsm xlsx",
    FileType.SPREADSHEET: "xls ods",
    FileType.DATABASE: "h5 hdf5 lmdb mdb mds tfrecord tfrecords",
    FileType.DOCUMENT: "bib cff cfg css htm html ini ipynb js log md md5 pdf py rst sh sha256 toml yaml yml",
}
_TYPES = {ending: type_ for type_, endings in _ENDINGS.items() for ending in endings.split()}

_DOCUMENT = re.compile(
    r"(readme|licen[cs]e|copying|notice|notes|changelog|citation|requirements|(md5|sha\d+)sums?)([-_. ].*)?"
    r"|(dataset_(dict|infos?)|state|config|.*_stats)\.json",
    re.IGNORECASE | re.DOTALL,
)
_WRAPPED = re.compile(r"(\.(gz|zst|zstd|bz2|xz|\d{3})|-\d+-of-\d+)\Z", re.IGNORECASE)
"""The pattern of a suffix after the real extension, for compression or for a split file: `a.7z.001`."""


def file_type(uri: str) -> FileType:
    """Return a file's type as guessed from its name, ignoring any compression suffix."""
    if is_tar(uri):
        return FileType.TAR
    name = uri.rpartition("/")[2]
    found = _TYPES.get(split(_WRAPPED.sub("", name))[1], FileType.OTHER)
    may_be_document = found in (FileType.TEXT, FileType.JSON, FileType.OTHER)
    return FileType.DOCUMENT if may_be_document and _DOCUMENT.fullmatch(name) else found


def format_count(number: int, noun: str) -> str:
    """Format a number with a singular or plural noun, such as `1 tar` or `1,200 images`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
