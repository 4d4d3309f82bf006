"""Apply a portion's `best`: find the aesthetic score that this fraction of its family's documents reaches."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.jobs.common.formats.schemas import read_token_columns
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.pack.inputs import TokenFile
from nextscale.jobs.pack.settings import Portion

MAX_FILES = 256
"""The number of token files whose scores are read. Of more files, an evenly spaced sample is read."""


def resolve_best(portions: Mapping[str, Portion], files: Sequence[TokenFile]) -> dict[str, Portion]:
    """Return the portions with each `best` replaced by the `min_aesthetic` that selects that fraction.

    Documents with the same score as the last selected one are selected too. If no document has a score, the
    portion gets a threshold of 0, which selects none.
    """
    resolved = dict(portions)
    for name, portion in portions.items():
        if portion.best is None:
            continue
        own = [file for file in files if file.family == (portion.family or name)]
        scores = [score for file in own[:: len(own) // MAX_FILES + 1] for score in _read_scores(file)]
        threshold = float(np.quantile(scores, 1 - portion.best, method="higher")) if scores else 0.0
        threshold = max(threshold, portion.min_aesthetic or threshold)
        resolved[name] = portion.model_copy(update={"best": None, "min_aesthetic": threshold})
    return resolved


def _read_scores(file: TokenFile) -> list[float]:
    with storage.open_input(file.uri) as stream, damage_named("the token file", file.uri):
        table = read_token_columns(pq.ParquetFile(stream), ["aesthetic"], file.uri)
    return [score for score in table["aesthetic"].to_pylist() if score is not None]
