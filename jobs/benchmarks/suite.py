"""What a benchmark consists of, and how official files and judges' answers are read."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any, Literal

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.parquet as pq
from huggingface_hub import snapshot_download
from PIL import Image
from pydantic import Field

from nextscale.infra.section import Section
from nextscale.infra.text import decode_file, split_lines
from nextscale.jobs.benchmarks.settings import _AnyKind

OVERALL = "Overall"

GPT_4_1 = r"gpt-4\.1(-2025-04-14)?"
"""The judge behind most of the paper's tables."""

Values = tuple[float, ...]
"""The numbers in one answer."""
Answers = Sequence[Values | None]
"""To the questions about one picture; None where there is no usable one."""
Means = Mapping[str, npt.NDArray[np.float64]]
"""By name: the measured value, then one for each resampling of the prompts."""


class Question(Section):
    """What a scorer is asked about each picture of a case."""

    text: str
    system: str | None = None
    with_inputs: bool = True
    """Whether it also sees the pictures that were edited."""
    facts: dict[str, Any] = Field(default={})
    """For the suite's `tally`."""


class Case(Section):
    """A prompt of a benchmark."""

    id: str
    group: str
    prompt: str
    questions: list[Question]
    rewritten: str | None = None
    pictures: tuple[str, ...] = ()
    """To edit: paths in the output of `prompts`."""


@dataclass(frozen=True, kw_only=True)
class Suite:
    """A benchmark's protocol."""

    read: Callable[[Path, str], Iterable[tuple[Case, Sequence[bytes]]]]
    """The cases, each with the pictures to edit, from the repository and the dataset."""
    parse: Callable[[str], Values]
    """Reads an answer, or raises `UnusableError`."""
    tally: Callable[[Case, Sequence[Answers]], Iterable[tuple[str, float]]]
    """What the pictures of a case add to which means. That of its group is their overall score."""
    columns: Callable[[Means, Sequence[str]], Means]
    """The scores, named as in the paper's table, from the means and the groups."""
    bounds: tuple[float, float]
    """Of every score."""
    samples: int = 1
    prompts: int | None = None
    checksum: str | None = None
    """How many official prompts there are, and their `checksum`, as far as known."""
    table: int | None = None
    """In the paper."""
    scorer: str = ""
    """A pattern for the version of the scorer behind that table."""
    shown: Callable[[list[Image.Image]], list[Image.Image]] = list
    sent_as: Literal["png", "jpeg"] = "png"
    """How the official script prepares the pictures, the drawn one last, for its judge."""
    keeps_shape: bool = True
    """Whether an image is generated in the shape of its last input, or square."""
    protocols: Mapping[str, Suite] = field(default_factory=dict)
    """Other suites that handle some questions, by the fact `protocol` of those."""

    def of(self, question: Question) -> Suite:
        """The suite whose `shown`, `sent_as`, `keeps_shape` and `parse` apply to a question."""
        return self.protocols.get(str(question.facts.get("protocol")), self)


def with_facts(questions: Iterable[Question], **facts: Any) -> list[Question]:
    """The same questions with more facts."""
    return [one.model_copy(update={"facts": one.facts | facts}) for one in questions]


def load_suite(kind: _AnyKind) -> Suite:
    """The suite in the module of this name."""
    suite: Suite = import_module(f"nextscale.jobs.benchmarks.suites.{kind}").SUITE
    return suite


def mean_of(means: Means, names: Iterable[str]) -> npt.NDArray[np.float64]:
    """The mean of some means. If one has no value, it has none: fewer groups would be another benchmark."""
    return np.asarray(np.mean([means[name] for name in names], axis=0))


def by_group(names: Mapping[str, str]) -> Callable[[Means, Sequence[str]], Means]:
    """The usual `columns`: each group, by its name in the paper, and the mean of the groups."""
    return lambda means, groups: (
        {names.get(one, one): means[one] for one in groups} | {OVERALL: mean_of(means, groups)}
    )


class UnusableError(Exception):
    """An answer without a score; the argument is `unreadable` or `out_of_range`."""


def checked(found: Sequence[Any], number: int, low: float, high: float) -> Values:
    """So many numbers within a range.

    Raises:
        UnusableError: they are not.
    """
    if len(found) != number or not all(re.fullmatch(r"-?\d+(\.\d+)?", str(one)) for one in found):
        raise UnusableError("unreadable")
    if not all(low <= float(one) <= high for one in found):
        raise UnusableError("out_of_range")
    return tuple(map(float, found))


def json_scores(answer: str) -> list[str]:
    """The value of `score`, a number or a list, even if the JSON around it is broken; or the whole answer."""
    found = re.findall(r"""[{,\n]\s*["']?score["']?\s*:\s*(\[[^\]]*\]|[^,}\n]*(?=[,}\n]))""", answer) or [
        answer
    ]
    return [one.strip().strip("\"'") for value in found for one in value.strip().strip("[]").split(",")]


def constants(script: Path) -> dict[str, Any]:
    """The literal values that a Python file assigns to names. It is read, not executed."""
    found = {}
    for node in ast.walk(ast.parse(script.read_bytes())):
        if isinstance(node, ast.Assign):
            try:
                found[ast.unparse(node.targets[0])] = ast.literal_eval(node.value)
            except ValueError:
                continue
    return found


def json_lines(path: Path) -> list[Any]:
    """The values in a file with one on each line."""
    return [json.loads(line) for line in split_lines(decode_file(path.read_bytes())) if line.strip()]


def _dataset_folder(dataset: str) -> Path:
    if (folder := Path(dataset).expanduser()).is_dir():
        return folder
    return Path(snapshot_download(dataset, repo_type="dataset", allow_patterns=["*.parquet", "*.arrow"]))


def dataset_rows(dataset: str) -> Iterator[dict[str, Any]]:
    """The rows of a Hugging Face dataset in Parquet or Arrow files: a folder, or a name on the hub."""
    folder = _dataset_folder(dataset)
    for path in sorted(folder.rglob("*.parquet")) or sorted(folder.rglob("data-*.arrow")):
        is_parquet = path.suffix == ".parquet"
        for batch in pq.ParquetFile(path).iter_batches(16) if is_parquet else pa.ipc.open_stream(path):
            yield from batch.to_pylist()
