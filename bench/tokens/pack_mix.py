"""Simulate the documents of the paper's 512-level pretraining, as counts of tokens and attention pairs.

The volumes come from the paper's table 2: text 700M, text to image 345M, editing 20M and interleaved 5M, with
1.8T tokens in all. The details that the paper does not specify are modelled as follows:

- images: the 41 grids of its table 14 at this level, equally often; 3,318 to 3,689 tokens each;
- captions: lognormal lengths of 16 to 400 tokens, median 120, sigma 0.5; or the lengths of real captions;
- editing: an instruction of 8 to 40 tokens between two images;
- interleaved: 2 to 5 images (5 is the maximum at this level), with 20 to 80 tokens of text before each;
- text: lognormal lengths of 32 to 8,192 tokens, sigma 1, with a median that gives 1.8T tokens in total.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_manifest
from nextscale.jobs.common.formats.schemas import TOKENS_SCHEMA, with_metadata
from nextscale.jobs.pack.records import DOCUMENT, FAMILIES, Columns, Cost, Records
from nextscale.model.scales import table14

VOLUMES = {"text": 700_000_000, "t2i": 345_000_000, "edit": 20_000_000, "video": 5_000_000}
"""The number of documents of each family in the paper's table 2. `video` stands for interleaved documents."""
TOKENS = 1.8e12
ETA = 2.0
FILE_ROWS = 1 << 20

Ints = npt.NDArray[np.int64]
_MOST_PICTURES = 5
_TEXT_VOCABULARY = 152_000
_CODES = 32_768


class Mix:
    """A reproducible generator of random document sizes, with the families in the paper's proportions."""

    def __init__(self, captions: Ints | None = None) -> None:
        self._captions = captions
        schedules = table14(16)
        self._positions = np.array([schedule.tokens + 1 for schedule in schedules])
        self._pairs = np.array([_own_pairs(schedule.lengths) for schedule in schedules])
        self._text_median = self._fit_text()

    def documents(self, first: int, count: int) -> Records:
        """Sample `count` documents, each with a random id, a family, and token and attention pair counts.

        `first` is the index of the first document. It seeds the random generator together with `count`.
        """
        rng = np.random.default_rng([first, count])
        weights = np.array(list(VOLUMES.values())) / sum(VOLUMES.values())
        family = rng.choice([FAMILIES.index(name) for name in VOLUMES], count, p=weights)
        made = np.zeros(count, DOCUMENT)
        made["id"] = rng.integers(0, 2**64, count, np.uint64)
        made["family"] = family
        for name in VOLUMES:
            mine = family == FAMILIES.index(name)
            made["tokens"][mine], made["pairs"][mine] = self._sizes(name, int(mine.sum()), rng)
        return made

    def shares(self, documents: Columns) -> dict[str, float]:
        """Return each family's fraction of the documents' tokens."""
        total = documents.tokens.sum()
        return {
            name: float(documents.tokens[documents.family == FAMILIES.index(name)].sum() / total)
            for name in VOLUMES
        }

    @staticmethod
    def natural_mixture(folders: Sequence[str]) -> dict[str, float]:
        """Return each family's token count in the folders, as mixture weights that use all documents."""
        sums: dict[str, float] = {}
        for folder in folders:
            for family, more in read_manifest(folder).metadata["families"].items():
                sums[family] = sums.get(family, 0.0) + more["tokens"]
        return sums

    def _sizes(self, family: str, count: int, rng: np.random.Generator) -> tuple[Ints, Ints]:
        if family == "text":
            lengths = self._texts(count, rng)
            return lengths, lengths * (lengths + 1) // 2
        pictures = {"t2i": np.ones(count, np.int64), "edit": np.full(count, 2)}.get(family)
        if pictures is None:
            pictures = rng.integers(2, _MOST_PICTURES + 1, count)
        tokens, pairs = np.zeros(count, np.int64), np.zeros(count, np.int64)
        for n in range(_MOST_PICTURES):
            here = n < pictures
            text = self._before(family, n, count, rng) * here
            pairs += text * tokens + text * (text + 1) // 2
            tokens += text
            shape = rng.integers(0, len(self._positions), count)
            pairs += here * (self._positions[shape] * tokens + self._pairs[shape])
            tokens += here * self._positions[shape]
        return tokens, pairs

    def _before(self, family: str, picture: int, count: int, rng: np.random.Generator) -> Ints:
        """Sample the length of the text before image number `picture`, for `count` documents of a family.

        In an edit, only the second image has text before it, which is the instruction.
        """
        if family == "t2i":
            return self._caption(count, rng)
        if family == "edit":
            return rng.integers(8, 41, count) * (picture == 1)
        return rng.integers(20, 81, count)

    def _caption(self, count: int, rng: np.random.Generator) -> Ints:
        if self._captions is not None:
            return rng.choice(self._captions, count)
        return np.clip(rng.lognormal(np.log(120), 0.5, count), 16, 400).astype(np.int64)

    def _texts(self, count: int, rng: np.random.Generator) -> Ints:
        return np.clip(rng.lognormal(np.log(self._text_median), 1.0, count), 32, 8192).astype(np.int64)

    def _fit_text(self) -> float:
        """Find by bisection the median text length at which the whole mix has `TOKENS` tokens."""
        rng = np.random.default_rng(0)
        others = sum(
            VOLUMES[name] * float(self._sizes(name, 100_000, rng)[0].mean())
            for name in VOLUMES
            if name != "text"
        )
        wanted = (TOKENS - others) / VOLUMES["text"]
        low, high = 1.0, 8192.0
        for _ in range(40):
            self._text_median = (low + high) / 2
            mean = self._texts(200_000, np.random.default_rng(1)).mean()
            low, high = (self._text_median, high) if mean < wanted else (low, self._text_median)
        return low


def _own_pairs(lengths: Sequence[int]) -> int:
    """Count the attention pairs within one image, given the number of codes in each of its scales.

    Each scale attends to itself and to all earlier scales.
    """
    from nextscale.model.transformer.sequence.cost import allowed_pairs
    from nextscale.model.transformer.sequence.layout import ImagePart

    codes = np.zeros(sum(lengths), np.uint16)
    schedule = next(s for s in table14(16) if s.lengths == tuple(lengths))
    return allowed_pairs([ImagePart(schedule, codes, codes, True)], "shifted")


@lru_cache
def cost_of(attention_cost: float) -> Cost:
    """Return the 7B transformer's cost per position and per attention pair, for the given attention cost."""
    from nextscale.model.transformer.config import TransformerConfig
    from nextscale.model.transformer.sequence.cost import CostModel

    config = TransformerConfig.preset(
        "7b", text_vocabulary=_TEXT_VOCABULARY, codebook_size=_CODES, codebook_width=40, end_id=0
    )
    model = CostModel.of(config, attention_cost)
    return Cost(model.per_position, model.per_pair)


def read_captions(path: Path) -> Ints:
    """Estimate the token lengths of real captions, at 4 tokens for 3 words as in English.

    `path` is a file with one caption per line, or a folder with one caption per `.txt` file.
    """
    files = sorted(path.rglob("*.txt")) if path.is_dir() else [path]
    texts = [file.read_text(encoding="utf-8") for file in files]
    lines = texts if path.is_dir() else texts[0].splitlines()
    return np.array([max(1, len(line.split()) * 4 // 3) for line in lines if line.strip()])


def write_token_files(mix: Mix, rows: int, folder: Path) -> None:
    """Write a finished extraction output to `folder/all`, whose `rows` documents have sizes but no tokens."""
    output = Output(str(folder / "all"))
    schema = with_metadata(TOKENS_SCHEMA, [], {})
    entries, sums = [], {name: {"documents": 0, "tokens": 0, "pairs": 0} for name in VOLUMES}
    for first in range(0, rows, FILE_ROWS):
        made = mix.documents(first, min(FILE_ROWS, rows - first))
        for name, held in sums.items():
            mine = made[made["family"] == FAMILIES.index(name)]
            held["documents"] += len(mine)
            held["tokens"] += int(mine["tokens"].sum())
            held["pairs"] += int(mine["pairs"].sum())
        entries.append(output.publish_table(f"data/unit-{first:012d}.parquet", _table(made, schema)))
    commit_tokens(output, entries, sums)


def commit_tokens(
    output: Output, files: Sequence[FileEntry], families: Mapping[str, Mapping[str, int]]
) -> None:
    """Commit the manifest of an extraction output, with each family's document, token and pair counts."""
    total = sum(entry.rows for entry in files)
    output.commit(
        Manifest(
            asset="tokens/all",
            partition=None,
            fingerprint="f",
            files=tuple(files),
            counts=Counts(total=total, kept=total),
            metadata={"families": families},
        )
    )


def _table(documents: Records, schema: pa.Schema) -> pa.Table:
    columns: dict[str, Any] = {
        "sample_id": documents["id"],
        "origins": pa.ListArray.from_arrays(np.arange(len(documents) + 1, dtype=np.int32), documents["id"]),
        "family": pa.array(FAMILIES).take(pa.array(documents["family"].astype(np.int64))),
        "tokens": documents["tokens"],
        "pairs": documents["pairs"],
    }
    arrays = [
        pa.array(columns[field.name]) if field.name in columns else pa.nulls(len(documents), field.type)
        for field in schema
    ]
    return pa.Table.from_arrays(arrays, schema=schema)
