"""Read the configurations of a Hugging Face dataset card, which say which files form each split.

---
configs:
- config_name: default
  data_files:
  - {split: train, path: data/train-*}
---
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import yaml

from nextscale.infra.config import safe_yaml
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.splits import TRAIN
from nextscale.jobs.ingest.sources.selection.patterns import matches_any
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword
from nextscale.jobs.ingest.sources.tabular.columns import format_columns

CARD = "README.md"

_MAX_BYTES = 1 << 20
"""The number of bytes at the start of a card that are searched for its YAML header."""
_MAX_PATTERNS = 10_000
_HEADER = re.compile(r"\s*---[ \t]*\r?\n(.*?\n)---", re.DOTALL)


@dataclass(frozen=True)
class Config:
    """A configuration (subset) of a dataset, with the pattern and the split of each of its sets of files.

    The split is None if the card names only a folder, in which the usual names then give the splits.
    """

    name: str
    patterns: tuple[tuple[str, str | None], ...]
    is_default: bool

    def has(self, path: str) -> bool:
        """Return whether a file, given by its path below the card's folder, is in this configuration."""
        return matches_any(path, (pattern for pattern, _ in self.patterns), is_anchored=True)

    def find_split(self, path: str) -> str | None:
        """Return the split that the card states for a file, or None.

        If a broad pattern of the training split also matches the files of another split, the other split
        wins.
        """
        found = (split for pattern, split in self.patterns if matches_any(path, [pattern], is_anchored=True))
        return min(found, key=lambda split: find_keyword(split or TRAIN) == TRAIN, default=None)


@lru_cache(maxsize=1 << 6)
def read_configs(card: FileInfo) -> tuple[Config, ...]:
    """Return the configurations in a card. A README without a valid YAML header has none.

    Raises:
        UserError: the card has more than 10,000 file patterns.
    """
    header = _HEADER.match(_read_head(card))
    try:
        values = safe_yaml.construct(safe_yaml.compose(header[1])) if header else None
    except yaml.YAMLError:
        return ()
    entries = _as_list(values.get("configs")) if isinstance(values, dict) else []
    configs = tuple(_parse_config(entry) for entry in entries if isinstance(entry, dict))
    if sum(len(config.patterns) for config in configs) > _MAX_PATTERNS:
        raise UserError(f"over {_MAX_PATTERNS:,} file patterns", card.uri, f"Add `exclude: {CARD}`")
    return configs


def explain_unread_header(card: FileInfo) -> str | None:
    """Return a warning if a card's header is too long to be read, and None otherwise."""
    head = _read_head(card) if card.bytes > _MAX_BYTES else ""
    if not head.lstrip().startswith("---") or _HEADER.match(head):
        return None
    return (
        f"the header of {CARD} has over {_MAX_BYTES:,} bytes, so its configurations and splits are not "
        "applied. Choose the files with `include`"
    )


def _read_head(card: FileInfo) -> str:
    return storage.read_range(card.uri, 0, min(card.bytes, _MAX_BYTES)).decode("utf-8-sig", "replace")


def choose_configs(configs: Sequence[Config], name: str | None, where: str) -> Sequence[Config]:
    """Return the named configuration, or else the card's default, or else all configurations.

    Raises:
        UserError: the card has no configuration of that name.
    """
    if name is None:
        defaults = [one for one in configs if one.is_default] or [
            one for one in configs if one.name == "default"
        ]
        return defaults[:1] or configs
    if named := [one for one in configs if one.name == name]:
        return named[:1]
    found = format_columns(one.name for one in configs)
    raise UserError(f"no configuration {name!r}", where, f"Correct it; configurations in {CARD}: {found}")


def _parse_config(entry: dict[str, Any]) -> Config:
    folder = entry["data_dir"] if isinstance(entry.get("data_dir"), str) else "."
    patterns = [(f"{folder}/{path}", split) for path, split in _iter_data_files(entry.get("data_files"))]
    is_default = str(entry.get("default")).lower() == "true"
    return Config(str(entry.get("config_name", "default")), tuple(patterns) or ((folder, None),), is_default)


def _iter_data_files(files: Any) -> Iterator[tuple[str, str]]:
    """Yield each pattern of `data_files` with its split. Patterns without a split are training data."""
    for one in _as_list(files):
        if isinstance(one, dict):
            named = {one.get("split", TRAIN): one["path"]}.items() if _has_path(one) else one.items()
            for split, paths in named:
                yield from ((path, str(split)) for path in _as_list(paths) if isinstance(path, str))
        elif isinstance(one, str):
            yield one, TRAIN


def _has_path(entry: dict[str, Any]) -> bool:
    return "path" in entry and isinstance(entry.get("split", TRAIN), str)


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [] if value is None else [value]
