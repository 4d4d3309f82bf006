"""Recognise a disk that is not mounted below a source, so that its files are not taken for deleted.

Such a disk leaves an empty folder, its mount point, or a broken link where its files were. Object stores have
neither, so only local files are checked.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from nextscale.jobs.ingest.sources.places import place_of
from nextscale.jobs.ingest.sources.settings import Source


def list_unmounted(source: Source, missing: Iterable[str]) -> list[str]:
    """Return the sorted paths of the empty folders and broken links that stand where some files were.

    Args:
        source: the source that had the files.
        missing: the names of the files or folders that have gone from the source (see `places`).
    """
    seen, found = set[str](), list[str]()
    for path in (place_of(source, name) for name in missing):
        while path.startswith("/") and path not in seen:
            seen.add(path)
            if os.path.lexists(path):
                if not os.path.exists(path) or (os.path.isdir(path) and not os.listdir(path)):
                    found.append(path)
                break
            path = os.path.dirname(path)
    return sorted(found)
