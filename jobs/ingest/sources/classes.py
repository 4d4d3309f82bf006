"""Find the class of a photo, which is the path of the folders that say what the photo shows.

Fallback captions, the quotas of `t2i/typical` and the default topics all use this class.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Sequence

from nextscale.jobs.ingest.sources import canonical
from nextscale.jobs.ingest.sources.selection.patterns import as_path
from nextscale.jobs.ingest.sources.selection.split_names import find_split_folders, is_split, remove_keyword

CLASS_NAME = "class_name"
"""The key of a record's metadata with the name of the class that its table or tar gives as a number."""

_ORGANISING = re.compile(
    r"(?i)(?:(?:raw|all|my|orig(?:inal)?|full|jpe?g|png)[-_ ]?)?"
    r"(?:im(?:age|g)s?|photos?|pictures?|pics|data(?:set)?s?|files|jpe?gs?|pngs?|webp|raw|originals?|"
    r"archive|download|downloads|dcim|shards?|parts?|batch|chunk)[-_ (]*\d*\)?"
    r"|0\d{4,}|.*\.(?:tar|tgz|tar\.\w+)"
)
"""The pattern of folders that only organise files, such as `images`, `part-3` and img2dataset's `00012`."""

_AUTOMATIC = re.compile(
    r"(?i)\d{3}(?-i:[A-Z_][A-Z\d_]{4})|(?:19|20)\d\d[-_. ]?[01]\d[\d\W_]*|\d\d?[-_.]\d\d?[-_.](?:19|20)\d\d|"
    r"(?:(?:new|untitled) folder|untitled|camera (?:roll|uploads)|photos from|whatsapp images|"
    r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*(?=\W+(?:\d\d?\W+)?(?:19|20)\d\d))[\d\W_]*"
)
"""The pattern of a folder that a camera, a date or a program's default has named."""

_VAGUE = re.compile(
    r"(?i)[a-z]{0,4}[-_ ]?\d[\d\W_]*[a-z]?|[\da-f-]{16,}|"
    r"(?:new|camera|screenshots|misc|others?|unsorted|te?mp|backup|export|import|class|folder|set|sent|"
    r"desktop)[\d\W_]*"
)
"""The pattern of a folder whose name describes little, but may be the label of a class, as `7` is."""

_ROW = re.compile(r"(?is)(\.(?:parquet|parq|pq|jsonl?|ndjson|csv|tsv|txt)(?:\.\w+)?)#\d+.*")
_GENERATED = re.compile(r"(?:^|/)scenes:-?\d+[/#]")
"""The pattern of the name of a synthetic image, whose slashes separate settings and not folders."""


def find_classes(names: Iterable[str]) -> dict[str, str]:
    """Return the class of each record, as the path of its descriptive folders. It is "" if there is none.

    `train/pets/cats/images/1.jpg` and `pets.zip#cats/2.jpg` both have the class `pets/cats`.

    Args:
        names: the names of all records of a drop. They are needed together, because `train/` is a split
            beside `test/`, and a class beside `car/` and `boat/`.
    """
    paths = ((name, "" if _GENERATED.search(name) else as_path(_ROW.sub(r"\1", name))) for name in names)
    folders = {name: path.rpartition("/")[0] for name, path in paths}
    distinct = set(folders.values())
    splits = set(find_split_folders(distinct))
    # An archive of a split often unpacks to `train/train/`. Beside other folders, the inner one is a class.
    for outer in list(splits):
        inner = f"{outer}/{outer.rpartition('/')[2]}/"
        if all(f"{one}/".startswith(inner) for one in distinct if f"{one}/".startswith(f"{outer}/")):
            splits.add(inner[:-1])
    classes = {folder: _keep_descriptive(folder, splits) for folder in distinct}
    return {name: classes[folder] for name, folder in folders.items()}


def name_class(metadata: str | None, number: object, names: Sequence[object]) -> str | None:
    """Return a record's metadata with the name of its class, unless `number` is no index of `names`."""
    if type(number) is not int or not 0 <= number < len(names):
        return metadata
    return canonical(json.loads(metadata or "{}") | {CLASS_NAME: str(names[number])})


def describe_class(path: str) -> str:
    """Return the caption text for a class: `pets/maine_coon` gives `maine coon`."""
    return path.rpartition("/")[2].replace("_", " ")


def drop_automatic_folders(path: str) -> str:
    """Return a class without the folders that a camera, a date or a default has named, such as `100APPLE`."""
    return "/".join(name for name in path.split("/") if not _AUTOMATIC.fullmatch(name))


def is_descriptive(path: str) -> bool:
    """Return whether the last folder of a class may say what its photos show, unlike `7` or `misc`."""
    name = path.rpartition("/")[2]
    return not _VAGUE.fullmatch(name) and re.search(r"[^\W\d_]", name) is not None


def _keep_descriptive(folder: str, splits: Collection[str]) -> str:
    names, kept = folder.split("/"), list[str]()
    for depth, name in enumerate(names):
        name = re.sub(r"(?i)\.zip\Z", "", name)
        if "/".join(names[: depth + 1]) in splits:
            name = "" if is_split(name) else remove_keyword(name)
        if name not in ("", ".", *kept[-1:]) and not _ORGANISING.fullmatch(name):
            kept.append(name)
    return "/".join(kept)
