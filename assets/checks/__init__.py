"""Blocking checks: what must be true of a published output before anything downstream uses it.

A check reads the published files, never the job's memory, and can fail. These are the checks that several
families share.
"""

from __future__ import annotations

import json
import math
import sys
import tarfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.manifest import Manifest, _read_manifests, read_manifest, read_table
from nextscale.jobs.curate.pictures.thresholds import with_thresholds
from nextscale.jobs.curate.rules import Rule, _score_rules, _with_bounds
from nextscale.jobs.sources.shards import SHARDS, Shard, read_shards
from nextscale.jobs.sources.uncounted_records import files_without_records, lost_records
from nextscale.jobs.vlm.review import review
from nextscale.jobs.vlm.settings import Asked

if TYPE_CHECKING:
    from nextscale.jobs.recipe import Recipe

T = TypeVar("T")
Row = dict[str, Any]

DECODED = 64
"""How many pictures the decoding check opens in an output, spread evenly over its tars."""

ROUNDING = 0.005
"""Tolerance for the length of a half-precision vector, which should be 1, and for the cosine of two."""


class Checked(Protocol):
    """What checks read of the `JobAsset` that lists them."""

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
    """What some checks need to know beyond one output."""

    recipe: Recipe
    asset: Checked
    all_drops: Callable[[], Iterator[Published | None]]
    """The asset's outputs for all drops, at the same level, from the last one back; None if unfinished."""


@dataclass(frozen=True)
class Published:
    """An output as its checks see it."""

    folder: str
    manifest: Manifest
    inputs: dict[str, list[str]]
    """Folders of the inputs, by asset key."""
    settings: Any
    """The settings as the job receives them."""
    records_from: tuple[str, ...] = ()
    """Inputs whose kept records the output accounts for."""
    context: Context | None = field(default=None, kw_only=True)
    """None outside a project; checks that need it then pass."""

    def table(self, path: str, columns: list[str] | None = None) -> pa.Table:
        """A published Parquet file."""
        return read_table(storage.join(self.folder, path), columns)

    def catalogue(self) -> pa.Table:
        """The stage's own rows in its catalogue; the last curation stage's also has those of earlier ones."""
        table = self.table(CATALOGUE)
        if "stage" not in table.column_names:
            return table
        own = self.manifest.asset.rsplit("/", 1)[-1]
        return table.filter(pc.equal(table["stage"], own))

    def kept(self) -> pa.Table:
        """The rows that the stage passes on."""
        table = self.catalogue()
        return table.filter(pc.equal(table["status"], "kept"))

    def handed_on(self) -> int:
        """How many records its inputs passed on."""
        return sum(manifest.counts.kept for manifest in _read_manifests(_accounted_for(self)))

    @contextmanager
    def tar(self, path: str) -> Iterator[tarfile.TarFile]:
        """A published tar."""
        with (
            storage.open_input(storage.join(self.folder, path)) as stream,
            tarfile.open(fileobj=stream, mode="r:") as tar,
        ):
            yield tar

    def documents(self) -> Iterator[tuple[str, str, Row]]:
        """Each document in the tars: the path of its tar, its name there, its content."""
        for path in self.manifest.paths(".tar"):
            with self.tar(path) as tar:
                for member in tar:
                    if member.name.endswith(".json"):
                        yield path, member.name, json.loads(read_member(tar, member))


def read_member(tar: tarfile.TarFile, member: str | tarfile.TarInfo) -> bytes:
    """The content of a file in a tar."""
    content = tar.extractfile(member)
    return content.read() if content else b""


def spread(items: Sequence[T], number: int) -> Sequence[T]:
    """At most `number` of the items, spread evenly over them."""
    return items[:: max(1, -(-len(items) // number))]


@dataclass(frozen=True)
class Verdict:
    """The result of a check: whether it passed, why (in one line), and the figures behind it."""

    passed: bool
    why: str
    figures: dict[str, float | int | str] = field(default_factory=dict)


@dataclass(frozen=True)
class Check:
    """A named property of an output. Its description is the sentence shown in the UI."""

    name: str
    description: str
    run: Callable[[Published], Verdict]
    blocks: bool = field(default=True, kw_only=True)
    """Whether nothing is made from an output that fails it; otherwise it only warns."""


@dataclass(frozen=True)
class ThresholdCheck(Check):
    """The check of a stage's rules. Their limits are at `curation.<family>.<section>` in the recipe."""

    rules: tuple[Rule, ...]
    section: str


def no_problems(problems: list[str], fine: str, **figures: float | int | str) -> Verdict:
    """The verdict of a check that collects problems: it passes if there are none."""
    more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
    return Verdict(not problems, problems[0] + more if problems else fine, figures)


# Records: nothing is lost, duplicated or unexplained -----------------------------------------


def _accounted_for(output: Published) -> list[str]:
    """The folders of the inputs whose records an output accounts for; none if it makes its own records."""
    keys = [key for key in output.inputs if key.startswith("raw/") or key in output.records_from]
    return [folder for key in keys for folder in output.inputs[key]]


def _uncounted(output: Published) -> list[Shard]:
    """The shards of the listing that an output is made from, if their records were not all counted."""
    for folder in (
        one for key, folders in output.inputs.items() if key.startswith("raw/") for one in folders
    ):
        manifest = read_manifest(folder)
        if not manifest.counts.total and SHARDS in manifest.paths(".parquet"):
            return read_shards(folder)
    return []


def _conservation(output: Published) -> Verdict:
    counts, rows, handed_on = output.manifest.counts, output.catalogue(), output.handed_on()
    statuses = Counter(rows["status"].to_pylist())
    reasons = Counter(rows.filter(pc.equal(rows["status"], "rejected"))["reason"].to_pylist())
    problems = []
    if len(rows) != counts.total:
        problems.append(f"{counts.total} records went in, the catalogue has {len(rows)}")
    if statuses["kept"] != counts.kept or statuses["errored"] != counts.errored:
        problems.append(f"the catalogue says {dict(statuses)}, the manifest {counts.describe()}")
    if dict(reasons) != counts.rejected:
        problems.append(f"the catalogue's reasons are {dict(reasons)}, the manifest's {counts.rejected}")
    if shards := _uncounted(output):
        family = output.manifest.asset.partition("/")[0]
        problems += lost_records(family, output.settings.source, shards, rows)
        return no_problems(problems, counts.describe(), rows=len(rows), shards=len(shards))
    if _accounted_for(output) and handed_on != counts.total:
        problems.append(f"{handed_on} records were passed on, {counts.total} went in")
    return no_problems(problems, counts.describe(), rows=len(rows), handed_on=handed_on)


def _files_have_records(output: Published) -> Verdict:
    shards = _uncounted(output)
    names = files_without_records(shards, output.table(CATALOGUE, ["shard", "source"])) if shards else []
    if not names:
        return Verdict(True, "every listed file yielded a record or is empty")
    more = f" and {len(names) - 1:,} more files" if len(names) > 1 else ""
    why = f"no record was found in {names[0]!r}{more}. `nextscale inspect` shows what a source contains"
    return Verdict(False, why, {"files": len(names)})


def _unique_sources(output: Published) -> Verdict:
    return _unique(output.table(CATALOGUE)["source"].to_pylist(), "source")


def _unique_ids(output: Published) -> Verdict:
    return _unique([f"{value:016x}" for value in output.kept()["sample_id"].to_pylist()], "sample id")


def _unique(values: list[str], noun: str) -> Verdict:
    repeated = [value for value, number in Counter(values).items() if number > 1]
    problems = [f"{noun} {value} belongs to several records" for value in repeated]
    return no_problems(problems, f"{len(values)} records, each {noun} once", records=len(values))


CONSERVATION = Check("conservation", "In = kept + rejected (each with a reason) + errored.", _conservation)
FILES_HAVE_RECORDS = Check(
    "files_have_records", "Every listed file yields a record or is empty.", _files_have_records, blocks=False
)
UNIQUE_SOURCES = Check("unique_sources", "No input record is listed twice.", _unique_sources)
UNIQUE_IDS = Check("unique_ids", "No two kept records have the same sample id.", _unique_ids)


def thresholds_hold(rules: Sequence[Rule], section: str = "") -> Check:
    """The check for every stage that has rules: no kept record breaks one.

    It compares by itself, so that it also finds mistakes in the stage's own comparison.

    Args:
        rules: the stage's rules.
        section: the section of the job's settings that has the limits; empty if the settings have them.
    """

    def run(output: Published) -> Verdict:
        limits = getattr(output.settings, section) if section else output.settings
        limits, records = with_thresholds(limits, output.manifest.metadata), output.kept()
        sources = records["source"].to_pylist()
        problems: list[str] = []
        scores = getattr(output.settings, "scores", {})
        limits, every = _with_bounds(limits, scores), (*rules, *_score_rules(scores))
        for rule in every:
            limit = getattr(limits, rule.setting)
            if limit is None:
                continue
            low, high = (limit, math.inf) if rule.setting.startswith("min_") else (-math.inf, limit)
            values = rule.values(records)
            wrong = ~((low <= values) & (values <= high))  # NaN is never within
            if rule.may_be_missing:
                wrong &= ~np.isnan(values)
            problems += [
                f"{sources[row]} was kept with {values[row]:g} despite {rule.setting}: {limit:g}"
                for row in np.flatnonzero(wrong)
            ]
        fine = f"{len(records)} kept records satisfy {len(every)} thresholds"
        return no_problems(problems, fine, kept=len(records))

    description = "Every kept record satisfies every threshold."
    return ThresholdCheck("thresholds_hold", description, run, tuple(rules), section)


def _answered(output: Published) -> Verdict:
    models = [value for _, value in output.settings if isinstance(value, Asked)]
    if not models:
        return Verdict(True, "no model was queried")
    said = output.manifest.metadata["vlm"]
    problems = review(output.folder, output.manifest, models[0])
    fine = f"{said['asked'] - said['unreachable']} of {said['asked']} requests reached the model"
    return no_problems(problems, fine, asked=said["asked"], unreachable=said["unreachable"])


ANSWERED = Check("enough_answered", "Enough requests reached the model and got usable answers.", _answered)


# Documents: they match the kept records, and their pictures decode ---------------------------


def _decodable(output: Published) -> Verdict:
    from nextscale.jobs.media.images import DecodeError, decode_reduced

    problems: list[str] = []
    opened, tars = 0, spread(output.manifest.paths(".tar"), DECODED)
    for path in tars:
        with output.tar(path) as tar:
            pictures = [member for member in tar if not member.name.endswith(".json")]
            for member in spread(pictures, DECODED // len(tars)):
                opened += 1
                try:
                    # Curation has already limited the number of pixels.
                    decode_reduced(read_member(tar, member), 1, sys.maxsize)
                except DecodeError as error:
                    problems.append(f"{path}: {member.name} does not decode: {error.detail}")
    return no_problems(problems, f"{opened} images decode", opened=opened)


def _documents(output: Published) -> Verdict:
    expected = {f"{value:016x}.json" for value in output.kept()["sample_id"].to_pylist()}
    found: Counter[str] = Counter()
    for path in output.manifest.paths(".tar"):
        with output.tar(path) as tar:
            found.update(name for name in tar.getnames() if name.endswith(".json"))
    problems = [f"document {name} is not published" for name in sorted(expected - found.keys())]
    problems += [f"document {name} is published but not kept" for name in sorted(found.keys() - expected)]
    problems += [f"document {name} is published {n} times" for name, n in found.items() if n > 1]
    number = found.total()
    return no_problems(problems, f"{number} documents, as in the catalogue", documents=number)


DECODABLE = Check("decodable", f"Published images decode ({DECODED} tested per tar).", _decodable)
DOCUMENTS = Check("documents_published", "The tars contain each kept record once, and no others.", _documents)


# Pictures: one of several duplicates is kept, embeddings are complete ------------------------


def _duplicates(output: Published) -> Verdict:
    rows = output.catalogue().to_pylist()
    remaining = [row for row in rows if row["status"] == "kept"]
    ids = {row["sample_id"] for row in remaining}
    duplicates = [r for r in rows if r["status"] == "rejected" and r["reason"].endswith("_duplicate")]
    problems = [
        f"{row['source']} is not a duplicate of a kept image"
        for row in duplicates
        if row["duplicate_of"] not in ids
    ]
    equal = Counter(row["sha256"] for row in remaining)
    problems += [f"{n} kept images have the checksum {sha256}" for sha256, n in equal.items() if n > 1]
    fine = f"{len(duplicates)} duplicates, each of a kept image"
    return no_problems(problems, fine, duplicates=len(duplicates))


def _embeddings(output: Published) -> Verdict:
    wanted = Counter(output.kept()["source"].to_pylist())
    found: Counter[str] = Counter()
    widths: set[int] = set()
    problems: list[str] = []
    for source, vector, aesthetic in stored_embeddings(output.folder):
        found[source] += 1
        widths.add(len(vector))
        length = float(np.linalg.norm(vector))
        if not abs(length - 1) <= ROUNDING:
            problems.append(f"{source}: its embedding has norm {length:.4g}")
        if not math.isfinite(aesthetic):
            problems.append(f"{source}: its aesthetic score is {aesthetic}")
    if found != wanted:
        problems.append(f"{wanted.total()} images, {found.total()} embeddings for {len(found)} of them")
    if len(widths) > 1:
        problems.append(f"embeddings have dimensions {sorted(widths)}")
    return no_problems(problems, f"{found.total()} embeddings, one per image", embeddings=found.total())


def stored_embeddings(folder: str) -> Iterator[tuple[str, npt.NDArray[np.float32], float]]:
    """Source, vector and aesthetic score of each row in an output's embedding files."""
    for path in read_manifest(folder).paths(".embeddings.parquet"):
        table = read_table(storage.join(folder, path), ["source", "embedding", "aesthetic"])
        for row in table.to_pylist():
            yield row["source"], np.frombuffer(row["embedding"], "<f2").astype(np.float32), row["aesthetic"]


DUPLICATES = Check(
    "duplicates_stay_once", "One image per set of duplicates is kept; the others refer to it.", _duplicates
)
EMBEDDINGS = Check("embeddings_whole", "Every image has one embedding, with unit norm.", _embeddings)
