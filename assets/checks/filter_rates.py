"""This module defines the checks that warn if a filter rejects most records, or has no data to filter on."""

from __future__ import annotations

import json
from collections import Counter

import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.assets.checks.advice import advise
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.splits import REASONS
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.scores.builtin_settings import Licences
from nextscale.jobs.curate.scores.licence_settings import UNKNOWN
from nextscale.jobs.curate.scores.licences import read_stated_licence
from nextscale.jobs.curate.scores.settings import score_name

_INTENDED = ("alone", *REASONS.values())
_TEXTS = ("caption", "instruction", "reasoning")


def _keeps_most(output: Published) -> Verdict:
    counts = output.manifest.counts
    reason, number = next(iter(Counter(counts.rejected).most_common(1)), ("", 0))
    # If nothing is kept, the check `not_empty` reports that instead.
    if output.context is None or not counts.kept or 2 * number <= counts.total or reason in _INTENDED:
        return Verdict(True, counts.describe())
    why = f"{number:,} of {counts.total:,} records are rejected as {reason}. If that is not intended: "
    return Verdict(False, printable(why + advise(output, reason)))


def _has_input(output: Published) -> Verdict:
    plugin, family = output.settings.plugin, output.manifest.asset.partition("/")[0]
    always_has_text = SPECS[family].texts.in_catalogue == "excerpt"
    if plugin.of not in ("metadata", "text") or (plugin.of == "text" and always_has_text):
        return Verdict(True, "every record has the input that the plug-in reads")
    folder, *_ = next(iter(output.inputs.values()))
    columns = ["metadata"] if plugin.of == "metadata" else list(_TEXTS)
    rows = read_table(storage.join(folder, CATALOGUE), ["status", *columns])
    rows = rows.filter(pc.field("status") == "kept").drop_columns("status")
    found = [one for column in rows.columns for one in column.to_pylist() if one]
    problem = _describe_missing_input(output, found) if output.manifest.counts.total else None
    return Verdict(not problem, printable(problem or f"{len(found)} records have the plug-in's input"))


def _describe_missing_input(output: Published, found: list[str]) -> str | None:
    """Return a warning if the records seem to lack the data that a scoring plug-in reads, or else None.

    `found` has the non-empty texts or JSON metadata of the records that the plug-in was given.
    """
    plugin, total = output.settings.plugin, output.manifest.counts.total
    keys = sorted({key for one in found[:100] for key in json.loads(one)}) if plugin.of == "metadata" else []
    hint = f"Their metadata has the keys {', '.join(keys)[:200]}" if keys else "See `nextscale inspect`"
    if isinstance(options := plugin._builtin, Licences):
        if options.declared or any(
            read_stated_licence(json.loads(one), options.key) != UNKNOWN for one in found
        ):
            return None
        return f"none of {total:,} records states a licence, so all count as {options.default}. {hint}"
    if not found:
        return f"none of {total:,} records has {'metadata' if plugin.of == 'metadata' else 'a text'} to score"
    name = score_name(output.manifest.asset)
    values = output.kept(name)[name].unique().to_pylist() if name and plugin.of == "metadata" else []
    if len(values) == 1 < len(found):
        return f"all {total:,} records have the score {values[0]}, as if its key were missing. {hint}"
    return None


KEEPS_MOST = Check("keeps_most", "No single filter rejects most records.", _keeps_most, blocks=False)
HAS_INPUT = Check(
    "has_input", "Some records have the text or metadata that the plug-in reads.", _has_input, blocks=False
)
