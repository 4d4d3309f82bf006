"""List the files below a source's folder, and record which files are hidden from readers and why."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo

HOME_AREAS = frozenset(
    {
        "raw",
        "trial",
        "curated",
        "shared-images",
        "checkpoints",
        "evals",
        "benchmarks",
        "tokens",
        "packs",
        "removed-packs",
        "what_if",
        "cache",
        "dagster",
        "recipes",
    }
)
"""The subfolders of a home in which stages and commands store their output."""

_LISTING = re.compile(r"(?P<home>.*/)raw/[a-z0-9]+/current/[0-9a-f]{16}\.json", re.DOTALL)
_VENV = "pyvenv.cfg"


@dataclass(frozen=True)
class Tree:
    """The sorted files below a source's folder, identified by location, and the paths that were left out.

    `left_out` maps each excluded file or folder to the reason. A folder stands for all its files.
    """

    files: list[FileInfo]
    left_out: dict[str, str]

    def describe(self, reasons: Mapping[str, str] | None = None) -> str:
        """Describe the files that are present, for an error message that says no data was found.

        `reasons` maps files to the reason why they cannot be used.
        """
        if not self.files and not self.left_out:
            return "(no files at all)"
        known = reasons or ({} if self.files else self.left_out)
        example = min(known) if known else self.files[0].uri
        why = f" ({known[example]})" if known else ""
        count = len(self.files) + len(self.left_out)
        return f"(other files: {count}), such as {posixpath.basename(example)}{why}"


def list_tree(folder: str, home: str | None = None) -> Tree:
    """List a folder's files, leaving out nextscale's own outputs and Python virtual environments.

    A home is recognised by its listings, whatever its name. Images that users have put into a home are kept.

    Args:
        folder: an absolute URI.
        home: a home whose outputs are left out even if it has no listing yet.

    Raises:
        UserError: the folder cannot be reached.
    """
    files, left_out = storage.list_everything(folder)
    top = f"{folder.rstrip('/')}/"
    listings = (_LISTING.fullmatch(file.uri) for file in files if file.uri.endswith(".json"))
    homes = {found["home"] for found in listings if found}
    if home and (own := f"{storage.absolute(home).rstrip('/')}/").startswith(top) and own != top:
        homes.add(own)
    tools = {f"{one}{area}/": "output of nextscale" for one in homes for area in HOME_AREAS}
    python = {file.uri.removesuffix(_VENV) for file in files if file.uri.endswith(f"/{_VENV}")} - {top}
    tools |= dict.fromkeys(python, "a Python environment")
    starts = tuple(tools)
    theirs = [file.uri for file in files if file.uri.startswith(starts)]
    # Only the folders are recorded, because their files come and go with every run.
    named = {start[:-1]: why for start, why in tools.items() if any(uri.startswith(start) for uri in theirs)}
    others = {uri: why for uri, why in left_out.items() if not uri.startswith(starts)}
    return Tree([file for file in files if not file.uri.startswith(starts)], others | named)


def hub_snapshot(folder: str, tree: Tree) -> str | None:
    """Return the newest snapshot folder if `folder` is a repository in Hugging Face's cache, or else None."""
    if not any(file.uri.startswith(f"{folder}/blobs/") for file in tree.files):
        return None
    top = f"{folder}/snapshots/"
    revisions = {top + f.uri.removeprefix(top).partition("/")[0] for f in tree.files if f.uri.startswith(top)}
    return max(revisions, key=os.path.getmtime) if revisions and not storage.is_remote(folder) else None
