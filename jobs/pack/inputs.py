"""Find a stage's token files, group them into work units, and read the columns that planning needs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.families import TEXT_ONLY
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import FileEntry, _read_manifests, read_table
from nextscale.infra.outputs.piece_ids import shift_ids
from nextscale.infra.outputs.splits import NEAR_VALIDATION, TRAIN, VALIDATION
from nextscale.jobs.common.formats.schemas import (
    TOKENS_SCHEMA,
    lacking_columns,
    read_provenance,
    read_token_columns,
)
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.curate.content_index import ContentIndex
from nextscale.jobs.pack.contents import Documents, Mask, read_contents
from nextscale.jobs.pack.long_texts import Pieces, TextCutter
from nextscale.jobs.pack.plugin_scores import StoredScores, with_scores
from nextscale.jobs.pack.portions import NONE, Mixture
from nextscale.jobs.pack.records import (
    DOCUMENT,
    FAMILIES,
    HELD_OUT,
    NEAR_HELD_OUT,
    NOT_SELECTED,
    TEST_COPY,
    Records,
)
from nextscale.jobs.pack.stored_sides import FURTHER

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


def sum_families(folders: Sequence[str], metric: str) -> dict[str, int]:
    """Return each family's number of `documents` or `tokens` in token outputs, from their manifests."""
    counts: Counter[str] = Counter()
    for manifest in _read_manifests(folders):
        for family, sums in manifest.metadata["families"].items():
            counts[family] += sums[metric]
    return counts


def group[T](things: Iterable[T], size: Callable[[T], int], limit: int) -> list[tuple[T, ...]]:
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
    """The rules that select a stage's documents, and whether they are packed as dialogues."""

    mixture: Mixture
    seed: int
    dialogue: bool = False
    """Whether documents are packed with the chat template, which makes them longer."""
    cutter: TextCutter | None = None
    """The limits by which long texts are cut into pieces, or None to leave all documents whole."""

    @property
    def sizes(self) -> tuple[str, str]:
        """The names of the two columns that hold a document's numbers of tokens and of attention pairs."""
        return ("dialogue_tokens", "dialogue_pairs") if self.dialogue else ("tokens", "pairs")

    def cut(self, file: TokenFile, parquet: pq.ParquetFile) -> Pieces | None:
        """Cut the long texts of an open token file, or return None if it has none."""
        return self.cutter.cut_file(parquet, file.uri) if self.cutter and file.family in TEXT_ONLY else None

    def find_fitting(self, file: TokenFile, parquet: pq.ParquetFile, max_tokens: int) -> Mask:
        """Return a mask of the documents of an open token file that fit into a pack, whole or in pieces."""
        fits = read_token_columns(parquet, self.sizes[:1], file.uri)[0].fill_null(0).to_numpy() <= max_tokens
        if self.cutter and file.family in TEXT_ONLY:
            fits |= self.cutter.find_long(parquet, file.uri)
        return np.asarray(fits)


@dataclass(frozen=True)
class Sides:
    """The files that say which documents of a stage are not trained on; see `sides.py`."""

    folder: str
    held_out: FileEntry
    """The file of the held-out targets in `folder`."""
    tests: str | None
    """The URI of the contents of the test records, if there are any."""
    is_signed: bool
    """Whether all token files list their images and texts."""

    def load(self) -> SideIndex:
        """Read and index the files."""
        held_out = read_table(storage.join(self.folder, self.held_out.path))
        return SideIndex(held_out, ContentIndex(read_table(self.tests)) if self.tests else None)


class SideIndex:
    """An index of the held-out targets and the test records, which gives each document its side."""

    def __init__(self, held_out: pa.Table, tests: ContentIndex | None) -> None:
        self._targets, self._tests = ContentIndex(held_out), tests
        self._leads, firsts = np.unique(held_out["lead"].to_numpy(), return_index=True)
        self._is_further = held_out["draw"].to_numpy()[firsts] == FURTHER

    def find_reasons(self, documents: Documents) -> npt.NDArray[np.uint8]:
        """Return the code of the reason why each document is not trained on, or 0."""
        reasons, rows = np.zeros(len(documents.leads_N), np.uint8), documents.contents["row"].to_numpy()
        reasons[documents.in_split(VALIDATION, NEAR_VALIDATION)] = NEAR_HELD_OUT
        reasons[rows[self._targets.match(documents.contents)[1]]] = NEAR_HELD_OUT
        if self._tests:
            reasons[rows[self._tests.match(documents.contents)[1]]] = TEST_COPY
        if len(self._leads):
            places = np.searchsorted(self._leads, documents.leads_N).clip(max=len(self._leads) - 1)
            # A copy of a validation record does not join its dataset's validation split.
            may_join = ~documents.in_split(TRAIN, NEAR_VALIDATION)
            may_join |= documents.in_split(TRAIN) & self._is_further[places]
            reasons[(self._leads[places] == documents.leads_N) & may_join] = HELD_OUT
        return reasons


@dataclass(frozen=True)
class FileDocuments:
    """The documents of a token file as `DOCUMENT` records, with the file's schema."""

    records: Records
    """One record for each whole document, and for each piece of a long text."""
    schema: pa.Schema
    documents: Documents


@contextmanager
def open_tokens(file: TokenFile) -> Iterator[tuple[pq.ParquetFile, Documents]]:
    """Open a token file, and read the contents of its documents.

    Raises:
        UserError: the file is damaged, or is from a newer release.
    """
    with storage.open_input(file.uri) as stream, damage_named("the token file", file.uri):
        parquet = pq.ParquetFile(stream)
        yield parquet, read_contents(parquet, file.uri)


def read_documents(file: TokenFile, choice: Choice, sides: SideIndex) -> FileDocuments:
    """Read a token file's documents without their tokens, and cut its long texts into pieces.

    Documents that are held out or that no portion selects are marked with a rejection reason.

    Raises:
        UserError: the file is damaged, is from a newer release, has an unknown family, or is in an old format
            that lacks a column that the stage needs.
    """
    with open_tokens(file) as (parquet, documents):
        schema = parquet.schema_arrow
        names = [*choice.mixture.columns, *choice.sizes]
        expected = [TOKENS_SCHEMA.field(name) for name in names]
        table = read_token_columns(parquet, names, file.uri)
        _require_columns(table, schema, choice, file.uri)
        table = table.cast(pa.schema([f.with_nullable(f.name in _MAY_BE_NULL) for f in expected]))
        pieces = choice.cut(file, parquet)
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
    made["reason"] = sides.find_reasons(documents)
    made["reason"][portion == NONE] = NOT_SELECTED
    if pieces:
        made, sizes = made[pieces.documents_R], pieces.expand(table.select(choice.sizes))
        made["tokens"], made["pairs"] = (column.to_numpy() for column in sizes.columns)
        made["id"], made["piece"] = shift_ids(made["id"], pieces.numbers_R), pieces.numbers_R
        made["row"] = np.arange(len(made))
    return FileDocuments(made, schema, documents)


def _require_columns(table: pa.Table, schema: pa.Schema, choice: Choice, uri: str) -> None:
    """Reject a token file in an earlier format if it lacks a column that the stage needs."""
    needs = dict.fromkeys(choice.sizes, "be packed as dialogues")
    for family in pc.unique(table["family"]).to_pylist():
        needs |= {name: f"be selected by {name}" for name in choice.mixture.conditions(family)}
    if lacking := lacking_columns(schema, needs):
        fix = "Extract them again with `nextscale run --rebuild 'tokens/*'`, or remove that from the stage"
        what = f"these tokens lack the column {lacking[0]} and cannot {needs[lacking[0]]}"
        raise UserError(what, uri, fix)
