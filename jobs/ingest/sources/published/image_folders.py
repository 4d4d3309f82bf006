"""Find the folder that the image paths in a list are relative to."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping

SAMPLE_ENTRIES = 200
"""The number of a list's entries that are sampled to find the folder of its images."""


def find_folders(
    lists: Mapping[str, Collection[str]], paths: Iterable[str], share: float = 0.5
) -> dict[str, list[str]]:
    """Return, for each list, the folders that its image paths may be relative to, best match first.

    Args:
        lists: a sample of the relative image paths in each list, keyed by the list's name.
        paths: the paths of all files relative to the source. The source itself is the folder `.`.
        share: the minimum fraction of a list's images that a folder must contain.
    """
    named: dict[str, set[str]] = defaultdict(set)
    for name, images in lists.items():
        for image in images:
            named[image.replace("\\", "/")].add(name)
    depths = {image.count("/") + 1 for image in named}
    found: dict[str, Counter[str]] = {name: Counter() for name in lists}
    for path in paths:
        parts = path.split("/")
        for depth in depths:
            for name in named.get("/".join(parts[-depth:]), ()) if depth <= len(parts) else ():
                found[name]["/".join(parts[:-depth]) or "."] += 1
    return {
        name: [folder for folder, count in counts.most_common() if count >= share * len(set(lists[name]))]
        for name, counts in found.items()
    }
