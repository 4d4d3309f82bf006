"""This module warns if `captions.fallback` turns a folder's name that describes nothing into captions."""

from __future__ import annotations

from collections import Counter

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.captions import apply_template, fallback_caption
from nextscale.jobs.ingest.sources.classes import drop_automatic_folders, find_classes, is_descriptive


def _check_folder_captions(output: Published) -> Verdict:
    rows = read_table(storage.join(output.folder, CATALOGUE), ["source", "status", "text"]).to_pylist()
    classes, settings = find_classes(row["source"] for row in rows), output.settings.captions
    named = {one: drop_automatic_folders(one) for one in set(classes.values())}
    odd = {one for one, path in named.items() if path and not is_descriptive(path)}
    captions = {one: apply_template(fallback_caption(one, settings), settings)[0] for one in odd}
    kept = (row for row in rows if row["status"] == "kept")
    counts = Counter(row["text"] for row in kept if row["text"] == captions.get(classes[row["source"]]))
    if not counts:
        return Verdict(True, "no caption comes from a folder that is named by a number or a vague word")
    examples = ", ".join(repr(text) for text, _ in counts.most_common(3))
    why = (
        f"{counts.total():,} images get a caption from a folder's name that does not describe them, such as "
        f"{examples}. Rename the folders, add captions, or let a model write them (curation.t2i.captioner)"
    )
    return Verdict(False, printable(why), {"records": counts.total()})


FOLDER_CAPTIONS = Check(
    "folders_describe",
    "The folders whose names become captions are not named by a number or a vague word.",
    _check_folder_captions,
    blocks=False,
)
