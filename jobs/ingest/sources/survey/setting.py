"""Pair a source with its key in the recipe, and format source settings as users type them."""

from __future__ import annotations

import json
import math
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, cast, get_args

import yaml

from nextscale.infra.families import families_with_records
from nextscale.infra.files import storage
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.read import Reader, reader_of
from nextscale.jobs.ingest.sources.settings import (
    JsonlSource,
    Listed,
    TableSource,
    VideoFolderSource,
    VideoListSource,
)
from nextscale.jobs.ingest.sources.survey.contents import PATHS
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType
from nextscale.jobs.ingest.sources.survey.recognise import Find


def _source_classes(annotation: Any) -> Iterator[type[Any]]:
    """Yield the source classes in the type annotation of a `Sources` field, except mixes and plug-ins."""
    for part in get_args(annotation):
        yield from _source_classes(part)
    if annotation in get_args(kinds.OneSource) and annotation is not kinds.PluginSource:
        yield annotation


SOURCES = {
    name: tuple(_source_classes(field.annotation)) for name, field in kinds.Sources.model_fields.items()
}
"""The source classes that each family accepts, keyed by family."""

_KEY = re.compile(r"[\w.-]+")
_PLAIN = re.compile(r"[a-zA-Z/][\w/.:@+-]*\w")


@dataclass(frozen=True)
class Setting:
    """A single file-based source, together with its family and, in a mix, the name of its part."""

    family: str
    source: Listed
    part: str = ""

    @property
    def key(self) -> str:
        """The source's key in the recipe, such as `sources.t2i` or `sources.t2i.parts.mine`."""
        return f"sources.{self.family}" + (f".parts.{self.part}" if self.part else "")

    @cached_property
    def root(self) -> Root:
        """The source's absolute folder, which converts between locations and record names."""
        return Root(storage.absolute(self.source.uri).rstrip("/"), self.part)

    @property
    def kind(self) -> str:
        """The source's `kind` in the recipe, such as `folder` or `parquet`."""
        return str(dict(self.source)["kind"])

    @property
    def reader(self) -> Reader:
        """The reader module for the source's kind."""
        return reader_of(cast(kinds.OneSource, self.source))

    @property
    def medium(self) -> FileType:
        """The file type of a folder source's records: video for a video folder, and image otherwise."""
        return FileType.VIDEO if isinstance(self.source, VideoFolderSource) else FileType.IMAGE

    @property
    def has_file_records(self) -> bool:
        """Whether each record is an image, video or page file, and not a table's row or a tar's member."""
        return self.kind in ("folder", "pairs", "pages")

    @property
    def has_lists(self) -> bool:
        """Whether the source reads only the images or videos that its list files refer to."""
        is_list = isinstance(self.source, JsonlSource | TableSource | VideoListSource)
        return is_list or self.family in families_with_records("edit", "dialogue")

    def is_kind_for(self, find: Find) -> bool:
        """Return whether this source has the family and kind that are proposed for the recognised files."""
        readings = (one.contents for one in find.readings)
        return any(
            self.kind == one.kind and type(self.source) in SOURCES[str(one.family)] for one in readings
        )

    def suits(self, find: Find) -> bool:
        """Return whether a source of this kind normally contains the recognised files `find`.

        Besides the files that it reads directly, that includes the images and videos that its tables refer
        to.
        """
        if find.contents == PATHS:
            return self.kind in ("folder", "jsonl", "pairs", "table")
        return self.is_kind_for(find) or (self.has_lists and find.type in MEDIA)


def set_option(key: str, settings: Any) -> str:
    """Format the shell-quoted `--set` option that assigns a value or a section to a recipe key."""
    return f"--set {shlex.quote(f'{key}={flow_yaml(settings)}')}"


def set_uri_option(family: str, uri: str) -> str:
    """Format the shell-quoted `--set` option that assigns only the `uri` of a family's source."""
    return f"--set {shlex.quote(f'sources.{family}.uri={flow_yaml(uri)}')}"


def flow_yaml(value: Any) -> str:
    """Format settings as one line of YAML that is safe to print, using double quotes to suit a shell."""
    if isinstance(value, Mapping):
        return (
            "{"
            + ", ".join(
                f"{key if _KEY.fullmatch(key) else flow_yaml(key)}: {flow_yaml(one)}"
                for key, one in value.items()
            )
            + "}"
        )
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(flow_yaml, value)) + "]"
    if not isinstance(value, str):
        return json.dumps(value)
    if _PLAIN.fullmatch(value) and yaml.safe_load(value) == value:
        return value
    is_printable = printable(value) == value
    return str(yaml.safe_dump(value, default_style='"', allow_unicode=is_printable, width=math.inf)).strip()
