"""This package defines the data quality checks that run on each finished output.

A check reads the output's files, never the job's memory, and returns a *verdict*. If a *blocking* check
fails, no downstream asset uses the output. Other checks only warn.

Read this file first. It defines `Check`, `Verdict` and `Published` (the output as a check reads it), and the
checks that several families share. The other modules detect stages that keep too few records, and suggest
fixes. Checks for a single family are declared next to its assets.
"""

from __future__ import annotations

import io
import json
import math
import sys
import tarfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.catalogue import CATALOGUE, RESTORED
from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import Manifest, _read_manifests, read_manifest, read_table
from nextscale.jobs.common.formats.tar_index import RESTORE, DamagedTarError, find_damaged, pack_files
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.vlm.review import review
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.curate.pictures.thresholds import with_thresholds
from nextscale.jobs.curate.rules import Rule, _score_rules, _with_bounds
from nextscale.jobs.ingest.sources.listings.uncounted_records import (
    files_without_records,
    find_damaged_tars,
    lost_records,
)
from nextscale.jobs.ingest.sources.shards import SHARDS, Shard, read_shards

if TYPE_CHECKING:
    from nextscale.jobs.recipe import Recipe

Row = dict[str, Any]

DECODED = 64
"""The maximum number of images that the decoding check opens in an output, spread evenly over its tars."""

ROUNDING = 0.005
"""The tolerance for half-precision rounding in the norm of a unit vector, or in a cosine similarity."""


class CheckedAsset(Protocol):
    """The read-only view of an asset that its checks get: its key, group, family, inputs and checks."""

    @property
    def key(self) -> str: ...  # noqa: D102
    @property
    def group(self) -> str: ...  # noqa: D102
    @property
    def family(self) -> str: ...  # noqa: D102
    @property
    def inputs(self) -> tuple[str, ...]: ...  # noqa: D102
    @property
    def checks(self) -> tuple[Check, ...]: ...  # noqa: D102


@dataclass(frozen=True)
class Context:
    """The recipe, the asset and the asset's other outputs, for checks that look beyond one output."""

    recipe: Recipe
    asset: CheckedAsset
    all_drops: Callable[[], Iterator[Published | None]]
    """A function that yields the asset's outputs for all drops at the same level, the last drop first.

    It yields None for an output that is not finished.
    """


@dataclass(frozen=True)
class Published:
    """A finished output with its inputs and settings, and with methods by which checks read its files."""

    folder: str
    manifest: Manifest
    inputs: dict[str, list[str]]
    """The folders of the output's inputs, by asset key."""
    settings: Any
    """The settings of the job that built the output."""
    records_from: tuple[str, ...] = ()
    """The keys of the inputs whose kept records this output must each keep, reject or mark as errored."""
    context: Context | None = field(default=None, kw_only=True)
    """The recipe and the asset's other outputs. Outside a project this is None, and checks that need it pass.
    """

    def table(self, path: str, columns: list[str] | None = None) -> pa.Table:
        """Read one of the output's Parquet files, given its path relative to the output folder."""
        return read_table(storage.join(self.folder, path), columns)

    def catalogue(self, *columns: str) -> pa.Table:
        """Return the catalogue rows of the records that this stage processed.

        The last curation stage's catalogue also has rows from earlier stages, which are left out. If
        `columns` are named, only those that exist are read, besides `status`.
        """
        table = self.table(CATALOGUE, list({"stage", "status", *columns}) if columns else None)
        if "stage" not in table.column_names:
            return table
        own = self.manifest.asset.rsplit("/", 1)[-1]
        return table.filter(pc.equal(table["stage"], own))

    def kept(self, *columns: str) -> pa.Table:
        """Return the rows of `catalogue` whose records this stage kept."""
        table = self.catalogue(*columns)
        return table.filter(pc.equal(table["status"], "kept"))

    def handed_on(self) -> int:
        """Return the total number of records that the stage's inputs kept and passed on to it."""
        return sum(manifest.counts.kept for manifest in _read_manifests(_accounted_input_folders(self)))

    @contextmanager
    def tar(self, path: str) -> Iterator[tarfile.TarFile]:
        """Open one of the output's tar files for reading, given its path relative to the output folder."""
        tar = CuratedTar(self.folder, path)
        with (
            storage.open_input(tar.uri)
            if storage.exists(tar.uri)
            else io.BytesIO(pack_files(tar.iter_files())) as stream,
            open_checked_tar(stream) as opened,
        ):
            yield opened

    def documents(self) -> Iterator[tuple[str, str, Row]]:
        """Yield the tar's path, the member name and the parsed JSON of each document in the output's tars."""
        for path in self.manifest.paths(".tar"):
            tar = CuratedTar(self.folder, path)
            yield from ((path, one.name, json.loads(tar.read(one))) for one in tar.members if one.is_document)


def count_values(column: pa.Array | pa.ChunkedArray, at_least: int = 1) -> Counter[Any]:
    """Count the values that occur `at_least` times in a column, in the order of their first occurrence."""
    counts = pc.value_counts(column)
    counts = counts.filter(pc.greater_equal(counts.field("counts"), at_least))
    return Counter(dict(zip(*(one.to_pylist() for one in counts.flatten()), strict=True)))


def spread[T](items: Sequence[T], number: int) -> Sequence[T]:
    """Return at most `number` evenly spaced items, starting with the first."""
    return items[:: max(1, -(-len(items) // number))]


@dataclass(frozen=True)
class Verdict:
    """The result of a check: whether it passed, a one-line explanation, and the metrics behind it."""

    passed: bool
    why: str
    figures: dict[str, float | int | str] = field(default_factory=dict)


@dataclass(frozen=True)
class Check:
    """A named data quality test of an output. Its description is the sentence shown in the UI."""

    name: str
    description: str
    run: Callable[[Published], Verdict]
    blocks: bool = field(default=True, kw_only=True)
    """Whether a failure stops downstream assets from using the output. Otherwise the check only warns."""


@dataclass(frozen=True)
class ThresholdCheck(Check):
    """A check that the kept records satisfy a stage's filter rules.

    The rules' limits are at `curation.<family>.<section>` in the recipe.
    """

    rules: tuple[Rule, ...]
    section: str


class _OtherDropsError(Exception):
    """A check in another process has asked for the asset's other outputs."""


def bind_own_checks(output: Published) -> Callable[[], dict[str, Verdict]]:
    """Return a function for another process, which runs an output's checks and returns the verdicts by name.

    A check that asks for the outputs of other drops gets no verdict, because finding them needs the project.
    """
    assert output.context is not None
    context = replace(output.context, all_drops=_refuse_other_drops)
    return partial(_run_own_checks, replace(output, context=context), context.asset.checks)


def _refuse_other_drops() -> NoReturn:
    raise _OtherDropsError


def _run_own_checks(output: Published, checks: Sequence[Check]) -> dict[str, Verdict]:
    verdicts = {}
    for check in checks:
        with suppress(_OtherDropsError):
            verdicts[check.name] = check.run(output)
    return verdicts


def no_problems(problems: list[str], fine: str, **figures: float | int | str) -> Verdict:
    """Return a verdict that passes with the message `fine` if `problems` is empty.

    Otherwise the verdict fails, and its message gives the first problem and the number of others.
    """
    more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
    return Verdict(not problems, problems[0] + more if problems else fine, figures)


# Records: nothing is lost, duplicated or unexplained -----------------------------------------


def _accounted_input_folders(output: Published) -> list[str]:
    """Return the input folders whose records an output must each keep, reject or mark as errored.

    The list is empty if the stage creates its own records.
    """
    keys = [key for key in output.inputs if key.startswith("raw/") or key in output.records_from]
    return [folder for key in keys for folder in output.inputs[key]]


def _uncounted_shards(output: Published) -> list[Shard]:
    """Return the source shards that an output reads, if their records were not counted in advance.

    The list is empty if the records were counted when the source's files were listed.
    """
    for folder in (
        one for key, folders in output.inputs.items() if key.startswith("raw/") for one in folders
    ):
        manifest = read_manifest(folder)
        if not manifest.counts.total and SHARDS in manifest.paths(".parquet"):
            return read_shards(folder)
    return []


def _conservation(output: Published) -> Verdict:
    counts, rows, handed_on = output.manifest.counts, output.catalogue("reason"), output.handed_on()
    statuses = count_values(rows["status"])
    reasons = count_values(rows["reason"].filter(pc.equal(rows["status"], "rejected")))
    problems = []
    if len(rows) != counts.total:
        problems.append(f"{counts.total} records went in, the catalogue has {len(rows)}")
    if statuses["kept"] != counts.kept or statuses["errored"] != counts.errored:
        problems.append(f"the catalogue says {dict(statuses)}, the manifest {counts.describe()}")
    if dict(reasons) != counts.rejected:
        problems.append(f"the catalogue's reasons are {dict(reasons)}, the manifest's {counts.rejected}")
    if shards := _uncounted_shards(output):
        problems += lost_records(output.settings.source, shards, output.catalogue("shard", "source"))
        return no_problems(problems, counts.describe(), rows=len(rows), shards=len(shards))
    handed_on += output.manifest.metadata.get(RESTORED, 0)
    if _accounted_input_folders(output) and handed_on != counts.total:
        problems.append(f"{handed_on} records were passed on, {counts.total} went in")
    return no_problems(problems, counts.describe(), rows=len(rows), handed_on=handed_on)


def _files_have_records(output: Published) -> Verdict:
    shards = _uncounted_shards(output)
    if shards and (damage := find_damaged_tars(output.table(CATALOGUE, ["source", "reason"]))):
        more = f" and {len(damage) - 1:,} more tars are" if len(damage) > 1 else " is"
        why = (
            f"{damage[0]!r}{more} damaged, so an unknown number of records is lost. Download or copy it again"
        )
        return Verdict(False, why, {"files": len(damage)})
    names = files_without_records(shards, output.table(CATALOGUE, ["shard", "source"])) if shards else []
    if not names:
        return Verdict(True, "every listed file yielded a record or is empty")
    more = f" and {len(names) - 1:,} more files" if len(names) > 1 else ""
    why = f"no record was found in {names[0]!r}{more}. `nextscale inspect` shows what a source contains"
    return Verdict(False, why, {"files": len(names)})


def _unique_sources(output: Published) -> Verdict:
    return _unique(output.table(CATALOGUE, ["source"])["source"], "source", "")


def _unique_ids(output: Published) -> Verdict:
    return _unique(output.kept("sample_id")["sample_id"], "sample id", "016x")


def _unique(values: pa.ChunkedArray, noun: str, style: str) -> Verdict:
    problems = [f"{noun} {value:{style}} belongs to several records" for value in count_values(values, 2)]
    return no_problems(problems, f"{len(values)} records, each {noun} once", records=len(values))


CONSERVATION = Check("conservation", "In = kept + rejected (each with a reason) + errored.", _conservation)
FILES_HAVE_RECORDS = Check(
    "files_have_records",
    "Every listed file yields a record or is empty, and no tar breaks off.",
    _files_have_records,
    blocks=False,
)
UNIQUE_SOURCES = Check("unique_sources", "No input record is listed twice.", _unique_sources)
UNIQUE_IDS = Check("unique_ids", "No two kept records have the same sample id.", _unique_ids)


def thresholds_hold(rules: Sequence[Rule], section: str = "") -> Check:
    """Build the check that no kept record violates any of a stage's filter rules.

    The check does its own comparisons, so that it also finds mistakes in the stage's comparisons.

    Args:
        rules: the stage's rules.
        section: the section of the job's settings that holds the limits, or "" for the top level.
    """

    def run(output: Published) -> Verdict:
        limits = getattr(output.settings, section) if section else output.settings
        limits, records = with_thresholds(limits, output.manifest.metadata), output.kept()
        problems: list[str] = []
        scores = getattr(output.settings, "scores", {})
        limits, every = _with_bounds(limits, scores), (*rules, *_score_rules(scores))
        for rule in every:
            limit = getattr(limits, rule.setting)
            if limit is None:
                continue
            low, high = (limit, math.inf) if rule.setting.startswith("min_") else (-math.inf, limit)
            values = rule.values(records)
            wrong = ~((low <= values) & (values <= high))  # NaN is never within the limits.
            if rule.may_be_missing:
                wrong &= ~np.isnan(values)
            problems += [
                f"{records['source'][row]} was kept with {values[row]:g} despite {rule.setting}: {limit:g}"
                for row in np.flatnonzero(wrong)
            ]
        fine = f"{len(records)} kept records satisfy {len(every)} thresholds"
        return no_problems(problems, fine, kept=len(records))

    description = "Every kept record satisfies every threshold."
    return ThresholdCheck("thresholds_hold", description, run, tuple(rules), section)


def _check_answered(output: Published) -> Verdict:
    models = [value for _, value in output.settings if isinstance(value, Asked)]
    if not models:
        return Verdict(True, "no model was queried")
    said = output.manifest.metadata["vlm"]
    problems = review(output.folder, output.manifest, models[0])
    fine = f"{said['asked'] - said['unreachable']} of {said['asked']} requests reached the model"
    return no_problems(problems, fine, asked=said["asked"], unreachable=said["unreachable"])


ANSWERED = Check(
    "enough_answered", "Enough requests reached the model and got usable answers.", _check_answered
)


# Documents: they match the kept records, and their images decode -----------------------------


def _check_decodable(output: Published) -> Verdict:
    from nextscale.jobs.common.media.images import DecodeError, decode_reduced

    problems: list[str] = []
    opened, tars = 0, spread(output.manifest.paths(".tar"), DECODED)
    for path in tars:
        tar = CuratedTar(output.folder, path)
        for member in spread([one for one in tar.members if not one.is_document], DECODED // len(tars)):
            opened += 1
            try:
                # Curation has already limited the number of pixels.
                decode_reduced(tar.read(member), 1, sys.maxsize)
            except DecodeError as error:
                problems.append(f"{path}: {member.name} does not decode: {error.detail}")
            except DamagedTarError as error:
                problems.append(str(error))
    return no_problems(problems, f"{opened} images decode", opened=opened)


def _documents(output: Published) -> Verdict:
    expected = {f"{value:016x}.json" for value in output.kept("sample_id")["sample_id"].to_pylist()}
    found: Counter[str] = Counter()
    problems, sizes = [], dict[str, int]()
    for file in (one for one in output.manifest.files if one.path.endswith(".tar")):
        tar = CuratedTar(output.folder, file.path)
        found.update(one.name for one in tar.members if one.is_document)
        sizes |= tar.index.tars if tar.index else {}
        if tar.index and tar.index.identity != file.identity:
            problems.append(f"{file.path} is not the tar that its worker has reported")
    problems += [f"{uri} is missing or damaged. {RESTORE}" for uri in sorted(find_damaged(sizes))]
    problems += [f"document {name} is not published" for name in sorted(expected - found.keys())]
    problems += [f"document {name} is published but not kept" for name in sorted(found.keys() - expected)]
    problems += [f"document {name} is published {n} times" for name, n in found.items() if n > 1]
    number = found.total()
    return no_problems(problems, f"{number} documents, as in the catalogue", documents=number)


DECODABLE = Check("decodable", f"Published images decode (up to {DECODED} are tested).", _check_decodable)
DOCUMENTS = Check("documents_published", "The tars contain each kept record once, and no others.", _documents)


# Images: one of several duplicates is kept, embeddings are complete --------------------------


def _duplicates(output: Published) -> Verdict:
    rows = output.catalogue("sample_id", "source", "reason", "duplicate_of", "sha256")
    status, remaining = pc.field("status"), rows.filter(pc.equal(rows["status"], "kept"))
    duplicates = rows.filter((status == "rejected") & pc.ends_with(pc.field("reason"), "_duplicate"))
    has_original = pc.is_in(duplicates["duplicate_of"], remaining["sample_id"].combine_chunks())
    orphans = duplicates["source"].filter(pc.invert(has_original)).to_pylist()
    problems = [f"{source} is not a duplicate of a kept image" for source in orphans]
    equal = count_values(remaining["sha256"], 2)
    problems += [f"{n} kept images have the checksum {sha256}" for sha256, n in equal.items()]
    fine = f"{len(duplicates)} duplicates, each of a kept image"
    return no_problems(problems, fine, duplicates=len(duplicates))


def _embeddings(output: Published) -> Verdict:
    wanted = count_values(output.kept("source")["source"])
    found: Counter[str] = Counter()
    widths: set[int] = set()
    problems: list[str] = []
    for table, vectors_ND in stored_embeddings(output.folder):
        found.update(sources := table["source"].to_pylist())
        widths.add(vectors_ND.shape[1])
        lengths_N, scores_N = np.linalg.norm(vectors_ND, axis=1), table["aesthetic"].to_numpy()
        for row in np.flatnonzero(~(np.abs(lengths_N - 1) <= ROUNDING)):
            problems.append(f"{sources[row]}: its embedding has norm {lengths_N[row]:.4g}")
        for row in np.flatnonzero(~np.isfinite(scores_N)):
            problems.append(f"{sources[row]}: its aesthetic score is {scores_N[row]}")
    if found != wanted:
        problems.append(f"{wanted.total()} images, {found.total()} embeddings for {len(found)} of them")
    if len(widths) > 1:
        problems.append(f"embeddings have dimensions {sorted(widths)}")
    return no_problems(problems, f"{found.total()} embeddings, one per image", embeddings=found.total())


def stored_embeddings(folder: str) -> Iterator[tuple[pa.Table, npt.NDArray[np.float32]]]:
    """Yield an output's embeddings [N, D] in batches, each with a table of its `source` and `aesthetic`."""
    for path in read_manifest(folder).paths(".embeddings.parquet"):
        table = read_table(storage.join(folder, path), ["source", "embedding", "aesthetic"])
        sizes = pc.binary_length(table["embedding"])
        for size in sizes.unique():  # Only a damaged file has several.
            rows = table.filter(pc.equal(sizes, size))
            yield rows, convert_to_matrix(rows["embedding"], size.as_py()).view("<f2").astype(np.float32)


DUPLICATES = Check(
    "duplicates_stay_once", "One image per set of duplicates is kept; the others refer to it.", _duplicates
)
EMBEDDINGS = Check("embeddings_whole", "Every image has one embedding, with unit norm.", _embeddings)
