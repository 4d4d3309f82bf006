"""This module suggests a fix when a curation stage rejects most or all of its records.

The advice is either a new value for a setting, or a hint about what to inspect in the data.
"""

from __future__ import annotations

import json
import math
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from decimal import ROUND_CEILING, ROUND_FLOOR, Context, Decimal
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
from pydantic import BaseModel, ValidationError

from nextscale.assets.checks import Published, ThresholdCheck
from nextscale.infra.families import BASE_FAMILY, BUILT_FROM, FAMILIES, SOURCE_SPECS, import_family_module
from nextscale.infra.words import letters
from nextscale.jobs.common.media.text_checks.results import REASONS
from nextscale.jobs.common.vlm.settings import SUGGESTED_MODEL, Asked
from nextscale.jobs.curate.glossary import MODEL_HINT
from nextscale.jobs.curate.pictures.thresholds import with_thresholds
from nextscale.jobs.curate.rules import Rule
from nextscale.jobs.curate.texts.findings import REJECTED
from nextscale.jobs.curate.video.rules import SOURCE_RULES
from nextscale.jobs.ingest.sources.settings import Listed, Mix
from nextscale.jobs.recipe import Recipe


def _measure_column(column: str, measure: Callable[[str], float]) -> Callable[[pa.Table], list[float]]:
    return lambda rows: [measure(text or "") for text in rows[column].to_pylist()]


def _measure_from_detail(pattern: str) -> Callable[[pa.Table], list[float]]:
    """Return a function that parses a measured value from the `detail` text of each catalogue row.

    The value is the product of the pattern's groups, or NaN if the pattern does not match.
    """

    def measure(detail: str) -> float:
        found = re.search(pattern, detail)
        return math.prod(map(int, found.groups())) if found else math.nan

    return _measure_column("detail", measure)


def _source_score(rule: Rule) -> Rule:
    def measure(metadata: str) -> float:
        score = json.loads(metadata or "{}").get(rule.measure, math.inf)
        return score if isinstance(score, int | float) else math.nan

    return Rule(rule.reason, rule.setting, _measure_column("metadata", measure), rule.about)


_BYTES = Rule("too_many_bytes", "max_bytes", _measure_from_detail(r"(\d+) bytes, the limit"), "bytes")
_PIXELS = Rule("too_many_pixels", "max_pixels", _measure_from_detail(r"(\d+)x(\d+) pixels"), "pixels")
_IMAGES = Rule("too_many_pictures", "max_pictures", _measure_from_detail(r"(\d+) \w+, the limit"), "images")
_CAPTIONS = (
    Rule("caption_short", "min_characters", _measure_column("caption", letters), "letters"),
    Rule(
        "caption_long", "max_characters", _measure_from_detail(r"(\d+) characters, the limit"), "characters"
    ),
)

_OTHER_RULES: dict[str, dict[str, Sequence[Rule]]] = {
    "t2i/captioned": {"captions": _CAPTIONS},
    "edit/synthetic": {
        "synthetic": (Rule("nothing_changed", "min_changed", "changed", "share of the pixels"),)
    },
    "video/scored": {"source_scores": tuple(map(_source_score, SOURCE_RULES))},
}
"""The filter rules that no `ThresholdCheck` covers, by asset key and by section below `curation.<family>`."""

_HINTS = {
    "caption_not_utf8": "Save the captions as UTF-8",
    "test_copy": "These records are in the test split too, so training on them would inflate its results",
    "in_earlier_drop": "Nothing is wrong if this drop repeats earlier ones; to keep such copies, set "
    "{curation.t2i.across_drops=false}",
    "no_caption": "Add captions, or name their column or key in {source}: {inspect}",
    "no_answer": MODEL_HINT,
    "fails_condition": "Change the conditions in {source}.where",
    **dict.fromkeys(
        (REJECTED + reason for reason in REASONS),
        "Correct the texts; if they are meant as they are, set {curation.check_texts=false}",
    ),
    "plugin_failed": "Fix the plug-in",
    "source_changed": "Run again when the files are complete",
    "vlm_": "Check the model that the recipe's section vlm names, and its limit on tokens",
    "private_address": "If these servers are your own, set {source}.fetch.private_addresses=true",
    "unused": "No stage selects them; to encode all documents, set {tokens.only_used=false}",
    "too_small": "Use larger images, or a smaller level in the section levels",
}
"""The advice for rejections that no numeric limit explains. Each family's `glossary.py` adds its own.

The lookup tries the asset key with the reason, then the reason, and then the asset key. The placeholders
`{path=value}` and `{path}` are expanded to show the setting's current value.
"""

_DEFAULT_HINT = "Correct the data or {source}: {inspect}"
_PLACEHOLDER = re.compile(r"\{(?P<path>[\w.]+)(?:=(?P<value>\{\}|[^}]+))?\}")


def advise(output: Published, reason: str | None) -> str:
    """Return advice on how to keep the records that a stage rejected for `reason`.

    If `reason` is None, the advice is for a stage that has no records at all.
    """
    assert output.context is not None
    recipe, asset = output.context.recipe, output.context.asset
    rows = output.catalogue()
    rows = rows.filter(pc.equal(rows["reason"], pa.scalar(reason, pa.string())))
    sections = {one.section: one.rules for one in asset.checks if isinstance(one, ThresholdCheck)}
    for section, rules in (*sections.items(), *_list_other_rules(recipe, asset.key)):
        if any(rule.reason == reason for rule in rules):
            path = f"curation.{asset.key.partition('/')[0]}.{section}".removesuffix(".")
            limits = with_thresholds(read_setting(recipe, path), output.manifest.metadata)
            if changes := _relax_limits(rows, reason, rules, limits):
                return "Set " + " and ".join(
                    format_change(recipe, f"{path}.{k}", v) for k, v in changes.items()
                )
    if reason in getattr(output.settings, "scores", {}):
        family = asset.key.partition("/")[0]
        if reason not in getattr(getattr(recipe.curation, family), "scores", {}):
            return "Check the block list, which another family sets and which applies to all families"
        return _advise_on_score(recipe, f"curation.{family}.scores.{reason}", rows[reason])
    if reason == "no_caption" and asset.key == "t2i/captioned":
        return advise_on_captions(recipe, rows["source"][0].as_py())
    keys = (f"{asset.key} {reason}", re.sub("(?<=^vlm_).*", "", reason or ""), asset.key)
    setting, inspect = _describe_source(recipe, asset.family, rows["source"][0].as_py() if len(rows) else "")

    def fill(found: re.Match[str]) -> str:
        words = {"source": setting, "inspect": inspect}
        return words.get(found["path"]) or format_change(recipe, found["path"], found["value"])

    family = asset.key.partition("/")[0]
    hints = _HINTS | (import_family_module(family, "glossary").HINTS if family in FAMILIES else {})
    return _PLACEHOLDER.sub(fill, next((hints[key] for key in keys if key in hints), _DEFAULT_HINT))


def _list_other_rules(recipe: Recipe, key: str) -> Iterator[tuple[str, Sequence[Rule]]]:
    """Yield an asset's `_OTHER_RULES` by section, after the limits on size if it is a measuring stage."""
    for family, source in SOURCE_SPECS.items():
        if key == source.measuring_stage:
            section = getattr(recipe.curation, family)
            limits = getattr(section, source.limits_section) if source.limits_section else section
            yield (
                source.limits_section,
                [one for one in (_BYTES, _PIXELS, _IMAGES) if hasattr(limits, one.setting)],
            )
    yield from _OTHER_RULES.get(key, {}).items()


def _advise_on_score(recipe: Recipe, path: str, rejected: pa.ChunkedArray) -> str:
    values, least = rejected.to_numpy(), read_setting(recipe, f"{path}.min")
    is_low = least is not None and bool(values[0] < least)
    return "Set " + format_change(
        recipe, f"{path}.{'min' if is_low else 'max'}", _median_limit(values, is_low, 0.0)
    )


def advise_on_captions(recipe: Recipe, record: str = "") -> str:
    """Return advice on how to get captions for text-to-image records that have none.

    Args:
        record: the name of one such record. It identifies the affected part if the source is a mix.
    """
    setting, inspect = _describe_source(recipe, BASE_FAMILY, record)
    model = f"--set vlm.kind=transformers --set vlm.model={SUGGESTED_MODEL}"
    if isinstance(recipe.vlm, Asked):
        model = "--set vlm.fill_captions=true"
    existing = f"If there are captions, name their column or key in {setting}: {inspect}"
    return f"Let a model write them: {model}. {existing}"


def format_change(recipe: Recipe, path: str, value: object = None) -> str:
    """Format a suggested setting with its current value: `curation.t2i.filters.min_side=32 (now 64)`."""
    now = read_setting(recipe, path)
    shown = now if isinstance(now, str) else json.dumps(now).removesuffix(".0")
    return f"{path}{'' if value is None else f'={value}'} (now {shown})"


def read_setting(recipe: Recipe, path: str) -> Any:
    """Return the current value of a recipe's setting or section, given its dotted path."""
    node: Any = recipe
    for key in path.split("."):
        node = node[key] if isinstance(node, dict) else getattr(node, key)
    return node


def _relax_limits(
    rows: pa.Table, reason: str | None, rules: Sequence[Rule], limits: BaseModel
) -> dict[str, float]:
    """Return relaxed limits, by setting name, with which some of the rejected rows would pass all rules.

    A limit is changed only if it rejects all remaining rows. It is then relaxed until half of them pass. The
    result is empty if the settings do not allow such values.
    """
    changes: dict[str, float] = {}
    left = np.ones(len(rows), bool)
    for rule in rules:
        limit, values = changes.get(rule.setting, getattr(limits, rule.setting)), rule.values(rows)
        measured = left & ~np.isnan(values)
        if limit is None or not (measured.any() or rule.reason == reason):
            continue
        if rule.beyond(values[measured], limit).all():
            if not (finite := values[measured & np.isfinite(values)]).size:
                return {}
            limit = changes[rule.setting] = _median_limit(finite, rule.setting.startswith("min_"), limit)
        left &= ~rule.beyond(values, limit)
    with suppress(ValidationError):
        type(limits).model_validate(dict(limits) | changes)
        return changes
    return {}


def _median_limit(values: npt.NDArray[np.float64], is_minimum: bool, like: float) -> float:
    """Return a lower or upper limit that at least half of the values satisfy.

    The limit is rounded to an integer if `like` is an integer, and otherwise to two significant digits.
    """
    middle = float(np.quantile(values, 0.5, method="lower" if is_minimum else "higher"))
    rounding = ROUND_FLOOR if is_minimum else ROUND_CEILING
    limit = Decimal(repr(middle))
    limit = limit.to_integral_value(rounding) if isinstance(like, int) else Context(2, rounding).plus(limit)
    return int(limit) if limit == int(limit) else float(limit)


def _describe_source(recipe: Recipe, family: str, record: str) -> tuple[str, str]:
    """Return the recipe key of a record's source, and a hint on how to inspect that source."""
    family = BUILT_FROM.get(family, family)
    family = BASE_FAMILY if getattr(recipe.sources, family) in (None, BASE_FAMILY) else family
    setting, source = f"sources.{family}", getattr(recipe.sources, family)
    if isinstance(source, Mix):
        named = record.partition("/")[0]
        part = named if named in source.parts else next(iter(source.parts))
        setting, source = f"{setting}.parts.{part}", source.parts[part]
    if not isinstance(source, Listed):
        return setting, "the stage's catalogue shows what is generated"
    return setting, f"`nextscale inspect {shlex.quote(source.uri)}` shows what is found"
