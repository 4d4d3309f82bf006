"""Record the blocking checks that a finished training has failed, for the lists of models.

Dagster's history has every verdict, but not by output folder, and importing Dagster is slow. A failed
training therefore has the file `recipes/failed-checks/<stage>/<fingerprint>`, with one line for each check.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from nextscale.infra.files import storage

_FOLDER = "recipes/failed-checks"


def store_failed_checks(home: str, folder: str, failed: Mapping[str, str]) -> None:
    """Replace the record of an output, if it is a training. `failed` has the reasons by check."""
    if not re.fullmatch(r"[^/]+/[^/]+", run := folder.removeprefix(f"{home}/checkpoints/")):
        return
    uri = storage.join(home, _FOLDER, run)
    if failed:
        lines = (f"{name}: {' '.join(why.split())}" for name, why in failed.items())
        storage.publish_bytes(uri, "\n".join(lines).encode())
    elif storage.exists(uri):
        storage.remove(uri)


def read_failed_checks(home: str) -> dict[str, dict[str, str]]:
    """Return the reason for each failed check, by the training's output folder and the check's name."""
    found, top = {}, storage.join(home, _FOLDER)
    for file in storage.list_files(top):
        lines = (storage.find_bytes(file.uri) or b"").decode(errors="replace").splitlines()
        folder = storage.join(home, "checkpoints", file.uri.removeprefix(f"{top}/"))
        found[folder] = {name: why for name, _, why in (line.partition(": ") for line in lines)}
    return found
