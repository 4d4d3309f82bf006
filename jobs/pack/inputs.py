"""Find a stage's token files, group them into work units, and read the columns that planning needs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import _read_manifests
from nextscale.infra.outputs.splits import NEAR_VALIDATION, SPLIT, VALIDATION
from nextscale.jobs.common.formats.schemas import (
    TOKENS_SCHEMA,
    lacking_columns,
    read_provenance,
    read_token_columns,
)
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.pack.plugin_scores import StoredScores, with_scores
from nextscale.jobs.pack.portions import NONE, Mixture
from nextscale.jobs.pack.records import (
    DOCUMENT,
    FAMILIES,
    HELD_OUT,
    NEAR_HELD_OUT,
    NOT_SELECTED,
    Keys,
    Records,
    make_salt,
    shuffle_keys,
)

T = TypeVar("T")

_MAY_BE_NULL = ("source", "topic", "aesthetic")


@dataclass(frozen=True)
class TokenFile:
    """A Parquet file of tokenised documents that is an input of packing.

    `label` identifies the file on every machine, and consists of its asset, partition and path.
    """

    uri: str
    label: str
    rows: int
    bytes: int
    number: int = 0
    """The file's index among the stage's token files, sorted by label."""
    scores: tuple[tuple[str, str], ...] = ()
    """The (score name, catalogue URI) of each plug-in score that may cover the file's documents."""

    family: str = ""
    """The family of the file's documents."""

    def check_rows(self, found: int) -> None:
        """Check that the number of rows `found` in the file equals the number in its manifest.

        Raises:
            UserError: the numbers differ. The message names the file.
        """
        if found != self.rows:
            what = f"{found} rows, but the manifest says {self.rows}"
            raise UserError(what, self.uri, "Extract the tokens again")


def find_files(folders: Sequence[str], scores: Sequence[str] = ()) -> list[TokenFile]:
    """List the token files in finished outputs, sorted and numbered by label.

    `scores` are the finished outputs of the plug-in scores by which the stage selects documents.
    """
    found, stored = [], StoredScores(scores)
    for folder, manifest in zip(folders, _read_manifests(folders), strict=True):
        prefix = "/".join([manifest.asset, *filter(None, [manifest.partition])])
        own, family = stored.about(manifest), next(iter(manifest.metadata["families"]), "")
        for entry in manifest.files:
            if entry.path.endswith(".parquet") and entry.path != CATALOGUE:
                uri = storage.join(folder, entry.path)
                label = f"{prefix}/{entry.path}"
                found.append(TokenFile(uri, label, entry.rows, entry.bytes, scores=own, family=family))
    found.sort(key=lambda file: file.label)
    return [replace(file, number=number) for number, file in enumerate(found)]


def count_documents(folders: Sequence[str]) -> dict[str, int]:
    """Return the number of documents per family in token outputs, reading only their manifests."""
    counts: Counter[str] = Counter()
    for manifest in _read_manifests(folders):
        for family, sums in manifest.metadata["families"].items():
            counts[family] += sums["documents"]
    return counts


def group(things: Iterable[T], size: Callable[[T], int], limit: int) -> list[tuple[T, ...]]:
    """Group consecutive items so that each group's total size is at most `limit`.

    An item that is larger than the limit forms a group of its own.
    """
    groups: list[list[T]] = []
    held = 0
    for thing in things:
        if not groups or held + size(thing) > limit:
            groups.append([])
            held = 0
        groups[-1].append(thing)
        held += size(thing)
    return [tuple(members) for members in groups]


@dataclass(frozen=True)
class Choice:
    """The rules that select and hold out a stage's documents, and whether they are packed as dialogues."""

    mixture: Mixture
    seed: int
    held_out: float = 0.0
    """The fraction of the documents to hold out for validation."""
    dialogue: bool = False
    """Whether documents are packed with the chat template, which makes them longer."""
    held_out_origins: tuple[int, ...] = ()
    """The origins to hold out in addition to the fraction `held_out`."""

    @property
    def sizes(self) -> tuple[str, str]:
        """The names of the two columns that hold a document's numbers of tokens and of attention pairs."""
        return ("dialogue_tokens", "dialogue_pairs") if self.dialogue else ("tokens", "pairs")


def read_documents(file: TokenFile, choice: Choice) -> tuple[Records, pa.Schema]:
    """Read a token file's documents as `DOCUMENT` records, without their tokens, and return its schema too.

    Documents that are held out or that no portion selects are marked with a rejection reason.

    Raises:
        UserError: the file is damaged, is from a newer release, has an unknown family, or is in an old format
            that lacks a column that the stage needs.
    """
    with storage.open_input(file.uri) as stream, damage_named("the token file", file.uri):
        parquet = pq.ParquetFile(stream)
        schema = parquet.schema_arrow
        names = [*choice.mixture.columns, "origins", *choice.sizes]
        expected = [TOKENS_SCHEMA.field(name) for name in names]
        table = read_token_columns(parquet, names, file.uri)
        splits = read_splits(parquet)
        _require_columns(table, schema, choice, file.uri)
        table = table.cast(pa.schema([f.with_nullable(f.name in _MAY_BE_NULL) for f in expected]))
    file.check_rows(len(table))
    family = pc.index_in(table["family"], value_set=pa.array(FAMILIES))
    if family.null_count:
        raise UserError(f"a family other than {', '.join(FAMILIES)}", file.uri, "Extract the tokens again")
    made = np.zeros(len(table), DOCUMENT)
    made["id"], made["family"] = table["sample_id"].to_numpy(), family.to_numpy()
    made["tokens"], made["pairs"] = (table[name].to_numpy() for name in choice.sizes)
    made["file"], made["row"] = file.number, np.arange(len(table))
    table = with_scores(table, choice.mixture, file.scores)
    portion = choice.mixture.assign(table, read_provenance(schema).get("level"), choice.seed)
    made["portion"] = portion.astype(np.uint8)
    origins = table["origins"].combine_chunks()
    made["reason"] = _held_out_reasons(origins, choice.held_out, choice.seed, choice.held_out_origins, splits)
    made["reason"][portion == NONE] = NOT_SELECTED
    return made, schema


def read_splits(parquet: pq.ParquetFile) -> pa.ChunkedArray | None:
    """Read the column `split` of a token file, or return None if no document in it has a split."""
    has_splits = SPLIT in parquet.schema_arrow.names
    return parquet.read(columns=[SPLIT], use_threads=False)[SPLIT] if has_splits else None


def _require_columns(table: pa.Table, schema: pa.Schema, choice: Choice, uri: str) -> None:
    """Reject a token file in an earlier format if it lacks a column that the stage needs."""
    needs = dict.fromkeys(choice.sizes, "be packed as dialogues")
    for family in pc.unique(table["family"]).to_pylist():
        needs |= {name: f"be selected by {name}" for name in choice.mixture.conditions(family)}
    if lacking := lacking_columns(schema, needs):
        fix = "Extract them again with `nextscale run --rebuild 'tokens/*'`, or remove that from the stage"
        what = f"these tokens lack the column {lacking[0]} and cannot {needs[lacking[0]]}"
        raise UserError(what, uri, fix)


def held_out_keys(origins: Keys, seed: int) -> Keys:
    """Return a hash of each origin. The origins with the lowest hashes are held out."""
    return shuffle_keys(origins, make_salt(seed, "held out"))


def _held_out_reasons(
    origins: pa.ListArray,
    share: float,
    seed: int,
    also: Sequence[int] = (),
    splits: pa.ChunkedArray | pa.Array | None = None,
) -> npt.NDArray[np.uint8]:
    """Decide which documents are held out, and return a reason code for each (0: not held out).

    A document's origins are the source records that it contains, and a fraction `share` of all origins is
    held out. A document is `held_out` if its last origin, the one that the model learns to produce, is held
    out. It is `near_held_out` if only another of its origins is. The decision depends only on a hash of the
    origin, so it is the same in every stage and after data is added. The origins in `also` are held out too.

    If a document has a value in `splits`, that value replaces the hash: its dataset has a validation split.
    """
    owner = pc.list_parent_indices(origins).to_numpy()
    flat = origins.flatten().to_numpy()
    drawn = held_out_keys(flat, seed) / 2.0**64 < share
    if splits is not None:
        drawn &= splits.is_null().to_numpy(zero_copy_only=False)[owner]
    drawn |= np.isin(flat, np.array(also, np.uint64))
    teaches = np.zeros(len(origins), bool)
    teaches[owner] = drawn  # of several origins, the last one overwrites the others
    reasons = np.zeros(len(origins), np.uint8)
    reasons[owner[drawn]] = NEAR_HELD_OUT
    reasons[teaches] = HELD_OUT
    for split, reason in (
        ((NEAR_VALIDATION, NEAR_HELD_OUT), (VALIDATION, HELD_OUT)) if splits is not None else ()
    ):
        reasons[pc.equal(splits, split).fill_null(False).to_numpy(zero_copy_only=False)] = reason
    return reasons
