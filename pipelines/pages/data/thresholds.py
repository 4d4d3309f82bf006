"""Serve the Thresholds page, which previews the records that new filter thresholds would reject or keep.

The preview is computed from the measures that are stored in the catalogues.

Shapes: N records of a stage.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import lru_cache, reduce
from typing import Annotated, Any, get_args

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import yaml
from fastapi import APIRouter, Depends, HTTPException, Request, Response
from fastapi.responses import RedirectResponse
from pydantic import ValidationError

from nextscale.assets.checks import ThresholdCheck
from nextscale.infra.config.section import Section
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import Counts
from nextscale.jobs.curate.pictures.thresholds import with_thresholds
from nextscale.jobs.curate.rules import Rule, _score_rules, _with_bounds
from nextscale.jobs.curate.scores.settings import Bounds, score_key, score_name
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import Catalogues, Record
from nextscale.pipelines.pages.data.pictures import cards
from nextscale.pipelines.pages.data.shown_corrections import read_log_or_empty
from nextscale.pipelines.pages.settings.setting_edits import describe_conflict
from nextscale.pipelines.pages.site import Here, Site, link
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.data.dataset import DatasetCounts
from nextscale.pipelines.workspace.data.flows import find_flows
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.drafting import adopt_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json

STOPS = 80
"""The approximate number of positions on a threshold's slider. The field beside it accepts any value."""

EXAMPLES, EXAMPLE_DROPS = 12, 3
"""The maximum number of example records in a threshold preview, and of drops that they are taken from.

The examples are records that the new thresholds would newly reject or newly keep.
"""

Floats = npt.NDArray[np.float64]
Mask = npt.NDArray[np.bool_]

routes = APIRouter(prefix="/thresholds")
_WIDE_COLUMNS = frozenset({"source", "detail", "shard", "sha256", "caption", "truth", "metadata"})
"""The text columns that take most of the time to read a catalogue, and that no rule computes a value from."""

_measuring = threading.Lock()


@dataclass(frozen=True)
class Limits:
    """The threshold rules of a filtering stage, and the path of the recipe section that sets their limits."""

    rules: tuple[Rule, ...]
    path: tuple[str, ...]
    metadata: Mapping[str, Any] = field(default_factory=dict, compare=False)
    """The manifest metadata of one of the stage's outputs, which gives the values of `auto` limits."""
    scores: tuple[str, ...] = ()
    """The names of the plug-in scores that this stage filters by. Their limits are in the family's `scores`.
    """

    def of(self, recipe: Recipe) -> Section:
        """Return the stage's section of a recipe, with `auto` limits resolved and score limits added."""
        section: Section = reduce(getattr, self.path, recipe)
        scores = recipe._scores_of(self.path[1])
        return _with_bounds(
            with_thresholds(section, self.metadata), {one: scores[one] for one in self.scores}
        )

    def list_adjustable(self, recipe: Recipe) -> list[Rule]:
        """Return the rules whose limits the family sets itself, unlike another family's block list."""
        shared = set(self.scores).difference(getattr(recipe.curation, self.path[1]).scores)
        return [rule for rule in self.rules if rule.reason not in shared]

    def path_of(self, rule: Rule) -> tuple[str, ...]:
        """Return the path of keys under which a recipe sets a rule's limit."""
        if rule.reason in self.scores:
            return (*self.path[:2], "scores", rule.reason, rule.setting[:3])
        return (*self.path, rule.setting)

    def piece(self, before: Section, after: Section) -> dict[str, Any]:
        """Return the limits that differ between two sections, as a nested dict to paste into a recipe."""
        found: dict[str, Any] = {}
        paths = {rule.setting: self.path_of(rule) for rule in self.rules}
        for setting, value in after:
            if value != getattr(before, setting):
                *groups, last = paths[setting]
                reduce(lambda group, key: group.setdefault(key, {}), groups, found)[last] = value
        return found

    def change(self, recipe: Recipe, typed: Mapping[str, str]) -> Recipe:
        """Return the recipe with the limits from a submitted form. An empty field means no limit.

        Raises:
            UserError: a limit is not valid.
        """
        values = to_json(recipe)
        for rule in (rule for rule in self.list_adjustable(recipe) if rule.setting in typed):
            *groups, last = self.path_of(rule)
            reduce(dict.__getitem__, groups, values)[last] = typed[rule.setting] or None
        try:
            return Recipe.model_validate(values)
        except ValidationError as error:
            first = error.errors()[0]
            raise UserError(
                first["msg"].removeprefix("Value error, "), ".".join(map(str, first["loc"]))
            ) from error


def limits_of(stage: Stage) -> Limits | None:
    """Return a stage's adjustable thresholds, or None if it has no rules over stored measures or no output.

    Stages that judge a model's answers have no such rules.
    """
    for check in stage.asset.checks:
        if isinstance(check, ThresholdCheck) and stage.family == stage.asset.family and stage.outputs:
            path = tuple(filter(None, ("curation", stage.family, check.section)))
            metadata = next(iter(stage.outputs.values())).manifest.metadata
            scores = tuple(filter(None, map(score_name, stage.asset.inputs)))
            rules = (*check.rules, *_score_rules(dict.fromkeys(scores, Bounds())))
            return Limits(rules, path, metadata, scores)
    return None


@dataclass(frozen=True)
class Measured:
    """The stored measures of all records in some outputs, as one array for each threshold rule."""

    outputs: tuple[Made, ...]
    values: dict[Rule, Floats]
    rejected_N: Mask
    """Whether a threshold rule rejected each record in the last run."""
    output_N: npt.NDArray[np.int32]
    row_N: npt.NDArray[np.int32]
    """Each record's row in its catalogue. `output_N` has the index of the output with that catalogue."""
    decided_N: Mask
    """Whether a correction keeps or rejects each record, whatever the thresholds are."""
    kept_N: Mask
    """Whether this stage kept each record in the last run, and no finished later stage rejected it."""

    def judge(self, limits: Section) -> tuple[Counter[str], Mask]:
        """Apply the limits, and return the number of rejections by reason and the mask of rejected records.

        As in a real run, a record is counted under the first rule that it breaks.
        """
        counts, rejected_N = Counter[str](), np.zeros_like(self.rejected_N)
        for rule, values_N in self.values.items():
            limit = getattr(limits, rule.setting)
            beyond_N = rejected_N if limit is None else rule.beyond(values_N, limit)
            counts[rule.reason] += int(np.count_nonzero(beyond_N & ~rejected_N))
            rejected_N |= beyond_N
        return counts, rejected_N

    def examples(self, catalogues: Catalogues, chosen_N: Mask) -> list[Record]:
        """Return up to `EXAMPLES` of the records in a mask, evenly spaced within the first drops."""
        outputs, rows = self.output_N[chosen_N], self.row_N[chosen_N]
        records: list[Record] = []
        for number in np.flatnonzero(np.bincount(outputs))[:EXAMPLE_DROPS]:
            if left := EXAMPLES - len(records):
                own = rows[outputs == number]
                records += catalogues.at(
                    self.outputs[number], own[:: max(1, len(own) // left)][:left].tolist()
                )
        return records


@dataclass(frozen=True)
class Slider:
    """The data for a threshold's slider: its current limit, its positions, and a histogram of values."""

    rule: Rule
    limit: float | None
    whole: bool
    is_optional: bool
    """Whether the limit may be empty, which turns its rule off."""
    stops: list[float]
    heights: list[float]
    """The heights of the histogram's bars from 0 to 1, on a log scale so that the tails are visible."""


def slider(rule: Rule, values_N: Floats, limits: Section) -> Slider:
    """Build the slider and histogram for a rule, covering the full range of the records' values."""
    limit, info = getattr(limits, rule.setting), type(limits).model_fields[rule.setting]
    whole = int in (info.annotation, *get_args(info.annotation))
    is_optional = type(None) in get_args(info.annotation)
    finite_N = values_N[np.isfinite(values_N)]
    low, high = (finite_N.min(), finite_N.max()) if len(finite_N) else (0.0, 1.0)
    if low == high:
        return Slider(rule, limit, whole, is_optional, [float(low)], [])
    # Measures such as sharpness span orders of magnitude and have their limits near the low end, so skewed
    # values get denser positions there.
    middle = np.median(finite_N[:: 1 + len(finite_N) // 10_000]) if len(finite_N) else high
    power = 3 if middle - low < (high - low) / 5 else 1
    spread = low + (high - low) * np.linspace(0, 1, STOPS) ** power
    inner = {round(value) if whole else float(f"{value:.3g}") for value in spread}
    ends = {float(np.floor(low * 1000) / 1000), float(np.ceil(high * 1000) / 1000)}
    positions = {value for value in inner if low < value < high} | ends | ({limit} - {None})
    stops = sorted(value + 0 for value in positions)  # Adding 0 turns -0.0 into 0.0.
    counts = np.histogram(finite_N, stops)[0]
    heights = np.log1p(counts) / np.log1p(max(1, int(counts.max())))
    return Slider(rule, limit, whole, is_optional, stops, heights.tolist())


@routes.get("")
def first_stage(site: Here) -> Response:
    """Redirect to the Thresholds page of the first stage that has thresholds."""
    for stage in filter(limits_of, site.home.look().stages.values()):
        return RedirectResponse(link(f"/thresholds/{stage.key}"))
    return site.page(
        "empty", title="Thresholds", missing="Nothing has been filtered yet.", select="t2i/filtered"
    )


@routes.get("/{family}/{name}")
def page(site: Here, family: str, name: str, drop: str = "", saved: bool = False) -> Response:
    """Render the Thresholds page of a stage, with a slider for each limit."""
    home, stage, limits = _find(site, family, name)
    measured, section = _load_measures(site, stage.chosen(drop), limits), limits.of(home.project.recipe)
    rules = {rule.setting: rule for rule in limits.list_adjustable(home.project.recipe)}
    return site.page(
        "thresholds",
        stages=[one for one in home.stages.values() if limits_of(one)],
        stage=stage,
        drop=drop,
        outputs=measured.outputs,
        saved=saved,
        labels={
            one.setting: ".".join(limits.path_of(one)[3:])
            for one in limits.rules
            if one.reason in limits.scores
        },
        sliders=[slider(rule, measured.values[rule], section) for rule in rules.values()],
    )


@routes.get("/{family}/{name}/outcome")
def outcome(request: Request, site: Here, family: str, name: str, drop: str = "") -> Response:
    """Render the records that the query's limits would newly reject or keep, compared to the last run."""
    home, stage, limits = _find(site, family, name)
    before = limits.of(home.project.recipe)
    after = limits.of(limits.change(home.project.recipe, request.query_params))
    measured = _load_measures(site, stage.chosen(drop), limits)
    reasons, rejected_N = measured.judge(after)
    moved = {
        "dropped": rejected_N & measured.kept_N & ~measured.decided_N,
        "back": ~rejected_N & measured.rejected_N & ~measured.decided_N,
    }
    numbers = {way: int(chosen_N.sum()) for way, chosen_N in moved.items()}
    piece = limits.piece(before, after)
    return site.page(
        "outcome",
        stage=stage,
        last=sum((made.manifest.counts for made in measured.outputs), Counts()),
        reasons=reasons,
        moved=numbers,
        dataset=None if piece else _count_dataset(home, stage),
        later=_list_later_stages(home, stage.key),
        has_moved=(rejected_N != measured.rejected_N).any(),
        examples={
            way: cards(home, site.catalogues, measured.examples(site.catalogues, one))
            for way, one in moved.items()
        },
        piece=yaml.safe_dump(piece, sort_keys=False) if piece else "",
        again=f"/thresholds/{stage.key}/recount?{request.url.query}",
    )


@routes.get("/{family}/{name}/recount")
def recount(request: Request, site: Here, family: str, name: str, drop: str = "") -> Response:
    """Render the duplicate and quota counts under the limits in the query, or the progress of counting.

    The page polls this route until the counts are known.
    """
    home, stage, limits = _find(site, family, name)
    if not stage.asset.only_decides:
        raise HTTPException(404, f"{stage.key} writes documents, so its counts cannot be previewed.")
    outputs = stage.chosen(drop)
    recipe = limits.change(home.project.recipe, request.query_params)
    found = site.recounts.ask(home, recipe, outputs)
    made = {asset.key: [home.find(asset.key, one.partition) for one in outputs] for asset in found.assets}
    return site.page(
        "recount",
        recount=found,
        last={key: sum((one.manifest.counts for one in ones if one), Counts()) for key, ones in made.items()},
        ruled={(stage.key, rule.reason) for rule in limits.rules},
        again=f"/thresholds/{stage.key}/recount?{request.url.query}",
    )


async def _form(request: Request) -> dict[str, str]:
    return {name: str(value) for name, value in (await request.form()).items()}


@routes.post("/{family}/{name}")
def save(site: Here, family: str, name: str, form: Annotated[dict[str, str], Depends(_form)]) -> Response:
    """Save the changed limits in the home's recipe, and rerun the family's curation if the form asks to."""
    _, stage, limits = _find(site, family, name)
    # Save only the limits that the user moved: someone else may have changed the others since the page was
    # loaded.
    moved = {setting: value for setting, value in form.items() if value != form.get(f"was_{setting}")}
    with site.changing_recipe():
        recipe = resume(site.home.uri).recipe
        for setting, value in limits.of(recipe):
            text = "" if value is None else str(value)
            if setting in moved and text not in (form.get(f"was_{setting}", text), moved[setting]):
                raise describe_conflict(setting, text or "none")
        adopt_recipe(site.home.uri, limits.change(recipe, moved), "the Thresholds page")
    if "run" in form:
        site.commands.queue.submit([QueueEntry(action="build", target=f"{family}/*")])
        return RedirectResponse("/", 303)
    return RedirectResponse(link(f"/thresholds/{stage.key}", drop=form.get("drop"), saved=1), 303)


def _find(site: Site, family: str, name: str) -> tuple[Snapshot, Stage, Limits]:
    home = site.home.look()
    stage = home.stage(f"{family}/{name}")
    if (limits := limits_of(stage)) is None:
        raise HTTPException(404, f"{stage.key} has no thresholds, or has not been run yet.")
    return home, stage, limits


def _count_dataset(home: Snapshot, stage: Stage) -> DatasetCounts | None:
    """Return the counts of the dataset that a stage filters.

    Return None if the dataset is not built for the current settings, or if its documents are made from the
    stage's records, as pairs are from images.
    """
    dataset = home.datasets[str(stage.family)]
    counts = home.dataset_counts.get(dataset.family)
    is_own = any(stage.key in flow.stages for flow in dataset.flows)
    return counts if counts and counts.is_built and is_own else None


def _list_later_stages(home: Snapshot, key: str) -> list[str]:
    """Return the keys of the stages that can still reject a record that the stage `key` has kept."""
    later: list[str] = []
    for flow in find_flows(home.datasets[key.partition("/")[0]].stages):
        if key in flow.stages:
            later += flow.stages[flow.stages.index(key) + 1 :]
        elif flow.origin == "combined":
            later += flow.stages
    return [one for one in later if not home.stages[one].asset.corrects]


def _list_decided(site: Site, limits: Limits) -> frozenset[int]:
    """Return the sample ids of the family's records that a correction keeps or rejects."""
    corrections = read_log_or_empty(site).wanted.get(limits.path[1], {})
    return frozenset(id_ for id_, one in corrections.items() if one.decision)


def _load_measures(site: Site, outputs: tuple[Made, ...], limits: Limits) -> Measured:
    home, family = site.home.last_look(), limits.path[1]
    with _measuring:  # Without the lock, concurrent requests would each read the same catalogues.
        try:
            stored = (home.stages[score_key(family, name)].outputs for name in limits.scores)
            scores = tuple(tuple(one[made.partition] for made in outputs) for one in stored)
            drops = {None, *(made.partition for made in outputs)}
            stages = (home.stages[key] for key in _list_later_stages(home, outputs[0].asset.key))
            finished = (one for one in stages if one.has_records and not one.is_superseded)
            later = tuple(made for one in finished for drop, made in one.outputs.items() if drop in drops)
            return _measure(
                site.catalogues, outputs, limits.rules, _list_decided(site, limits), scores, later
            )
        except KeyError as error:
            key = outputs[0].asset.key
            raise UserError(
                "its last run did not store a required score", key, f"Run: nextscale run --select {key}"
            ) from error


@lru_cache(2)
def _measure(
    catalogues: Catalogues,
    outputs: tuple[Made, ...],
    rules: tuple[Rule, ...],
    decided: frozenset[int],
    scores: tuple[tuple[Made, ...], ...] = (),
    later: tuple[Made, ...] = (),
) -> Measured:
    """Read the values that each rule tests from the catalogues of the outputs.

    `scores` has the outputs of each plug-in score, because a score without a limit is not in the stage's own
    catalogue. `decided` has the sample ids of the records that a correction keeps or rejects. `later` has
    the outputs of later stages, which may have rejected a record that this stage has kept.
    """
    lost = [
        pq.read_table(catalogues.local(made), columns=["source"], filters=[("status", "!=", "kept")])[
            "source"
        ]
        for made in later
    ]
    names = pa.chunked_array([part for one in lost for part in one.chunks], pa.string()).combine_chunks()
    reasons = pa.array([rule.reason for rule in rules])
    unread = (
        _WIDE_COLUMNS - {rule.measure for rule in rules} - ({"source"} if scores or len(names) else set())
    )
    kinds = (bool, np.int32, np.int32, bool, bool, *[float] * len(rules))
    parts: list[list[npt.NDArray[Any]]] = [[np.empty(0, kind) for kind in kinds]]
    for number, made in enumerate(outputs):
        start, own = 0, [_score_of(catalogues, one[number]) for one in scores]
        columns = [name for name in catalogues.columns(made) if name not in unread]
        file = pq.ParquetFile(catalogues.local(made))
        for batch in file.iter_batches(16_384, columns=columns, use_threads=False):
            rows = np.arange(start, start := start + len(batch), dtype=np.int32)
            table = pa.table(batch).append_column("row", pa.array(rows))
            # The catalogue also lists records that earlier stages rejected.
            if "stage" in table.column_names:
                table = table.filter(pc.equal(table["stage"], made.asset.key.rpartition("/")[2]))
            for score in own:
                name, rows_there = score.column_names[1], pc.index_in(table["source"], score["source"])
                table = table.drop_columns({name}.intersection(table.column_names))
                table = table.append_column(name, score[name].take(rows_there))
            places = [np.full(len(table), number, np.int32), table["row"].to_numpy()]
            rejected = pc.is_in(table["reason"], reasons).to_numpy()
            kept = pc.equal(table["status"], "kept").to_numpy() & ~_mark_rows(table, "source", names)
            arrays = (
                rejected,
                *places,
                _mark_rows(table, "sample_id", decided),
                kept,
                *(rule.values(table) for rule in rules),
            )
            # Copy the arrays, because Arrow cannot free a block of memory while a view into it exists.
            parts.append([one.copy() for one in arrays])
        pa.default_memory_pool().release_unused()
    rejected_N, output_N, row_N, decided_N, kept_N, *values = map(np.concatenate, zip(*parts, strict=True))
    return Measured(
        outputs, dict(zip(rules, values, strict=True)), rejected_N, output_N, row_N, decided_N, kept_N
    )


def _mark_rows(table: pa.Table, column: str, values: Collection[Any]) -> Mask:
    """Return whether each row of a catalogue has one of some values in a column."""
    if not len(values) or column not in table.column_names:
        return np.zeros(len(table), bool)
    return np.asarray(pc.is_in(table[column], pa.array(values, table[column].type)))


def _score_of(catalogues: Catalogues, made: Made) -> pa.Table:
    return pq.read_table(catalogues.local(made), columns=["source", score_name(made.asset.key)])
