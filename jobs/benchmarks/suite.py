"""Define the parts of a benchmark's protocol, with helpers that read official files and judges' answers."""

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

from nextscale.infra.config.section import Section
from nextscale.infra.files.text import decode_file, split_lines
from nextscale.jobs.benchmarks.settings import _AnyKind

OVERALL = "Overall"

GPT_4_1 = r"gpt-4\.1(-2025-04-14)?"
"""A pattern for the versions of GPT-4.1, the judge behind most of the paper's tables."""

Values = tuple[float, ...]
"""The numbers that are parsed from one answer of a scorer."""
Answers = Sequence[Values | None]
"""The parsed answers to all questions about one image, with None for each unusable answer."""
Means = Mapping[str, npt.NDArray[np.float64]]
"""A mapping from a score's name to an array: its measured value, then one value per bootstrap resampling."""


class Question(Section):
    """A question that the scorer is asked about each image that is generated for a benchmark prompt."""

    text: str
    system: str | None = None
    with_inputs: bool = True
    """Whether the scorer also sees the input images of an edit, besides the generated image."""
    facts: dict[str, Any] = Field(default={})
    """Metadata about the question, which selects a variant of the protocol and guides the aggregation."""


class Case(Section):
    """One prompt of a benchmark, with its category, its input images and the questions for the scorer."""

    id: str
    group: str
    prompt: str
    questions: list[Question]
    rewritten: str | None = None
    pictures: tuple[str, ...] = ()
    """The paths of the input images to edit, within the output of `prompts/<benchmark>`."""


@dataclass(frozen=True, kw_only=True)
class Suite:
    """The protocol of a benchmark: how to read its prompts, and how to parse and aggregate its answers."""

    read: Callable[[Path, str], Iterable[tuple[Case, Sequence[bytes]]]]
    """A function that reads the benchmark's prompts and input images from its repository and dataset."""
    parse: Callable[[str], Values]
    """A function that parses a scorer's answer into numbers, or raises `UnusableError`."""
    tally: Callable[[Case, Sequence[Answers]], Iterable[tuple[str, float]]]
    """A function that turns the scorer's answers about one prompt's images into (name, value) pairs.

    The values are later averaged by name. Those under the name of the prompt's category are the images'
    overall scores.
    """
    columns: Callable[[Means, Sequence[str]], Means]
    """A function that computes a benchmark's reported scores, named as in the paper.

    It takes the mean of each value that `tally` yields, by name, and the names of the prompt categories.
    """
    bounds: tuple[float, float]
    """The lowest and the highest possible value of every score."""
    samples: int = 1
    prompts: int | None = None
    checksum: str | None = None
    """The checksum of the official prompts, if it is known. `prompts` is their number, if that is known."""
    table: int | None = None
    """The number of the paper's table that reports this benchmark, if there is one."""
    scorer: str = ""
    """A regular expression for the version of the scorer that was used for the paper's table."""
    shown: Callable[[list[Image.Image]], list[Image.Image]] = list
    sent_as: Literal["png", "jpeg"] = "png"
    """The file format in which the official script sends images to its judge.

    `shown` resizes the images as that script does. The generated image is the last in its list.
    """
    keeps_shape: bool = True
    """Whether an image is generated in the aspect ratio of its last input image, rather than square."""
    protocols: Mapping[str, Suite] = field(default_factory=dict)
    """Variants of this benchmark protocol, by name. A question selects one with `facts["protocol"]`."""

    def of(self, question: Question) -> Suite:
        """Return the protocol variant that a question names in `facts["protocol"]`, or else this protocol.

        The result's `shown`, `sent_as`, `keeps_shape` and `parse` apply to the question.
        """
        return self.protocols.get(str(question.facts.get("protocol")), self)


def with_facts(questions: Iterable[Question], **facts: Any) -> list[Question]:
    """Return copies of the scorer's questions, with the keyword arguments added to their metadata."""
    return [one.model_copy(update={"facts": one.facts | facts}) for one in questions]


def load_suite(kind: _AnyKind) -> Suite:
    """Import and return the protocol of a benchmark from its module in `suites/`."""
    suite: Suite = import_module(f"nextscale.jobs.benchmarks.suites.{kind}").SUITE
    return suite


def mean_of(means: Means, names: Iterable[str]) -> npt.NDArray[np.float64]:
    """Return the unweighted mean of the named scores.

    The result is NaN if any of them is NaN, because a mean over fewer groups would be a different benchmark.
    """
    return np.asarray(np.mean([means[name] for name in names], axis=0))


def by_group(names: Mapping[str, str]) -> Callable[[Means, Sequence[str]], Means]:
    """Build a function that reports a benchmark's score per prompt category, and the mean of these scores.

    It is the usual value of `Suite.columns`. `names` maps a category to its name in the paper.
    """
    return lambda means, groups: (
        {names.get(one, one): means[one] for one in groups} | {OVERALL: mean_of(means, groups)}
    )


class UnusableError(Exception):
    """The error for a scorer's answer without a valid score, with `unreadable` or `out_of_range` as text."""


def checked(found: Sequence[Any], number: int, low: float, high: float) -> Values:
    """Convert the values found in an answer to exactly `number` floats between `low` and `high`.

    Raises:
        UnusableError: the count is wrong, or a value is not a number or is out of range.
    """
    if len(found) != number or not all(re.fullmatch(r"-?\d+(\.\d+)?", str(one)) for one in found):
        raise UnusableError("unreadable")
    if not all(low <= float(one) <= high for one in found):
        raise UnusableError("out_of_range")
    return tuple(map(float, found))


def json_scores(answer: str) -> list[str]:
    """Extract the value or values of `score` from a judge's answer as strings, even from broken JSON.

    If the answer has no `score` key, the whole answer is taken as the value.
    """
    found = re.findall(r"""[{,\n]\s*["']?score["']?\s*:\s*(\[[^\]]*\]|[^,}\n]*(?=[,}\n]))""", answer) or [
        answer
    ]
    return [one.strip().strip("\"'") for value in found for one in value.strip().strip("[]").split(",")]


def constants(script: Path) -> dict[str, Any]:
    """Return the literal values that a Python file assigns, by variable name, without executing the file."""
    found = {}
    for node in ast.walk(ast.parse(script.read_bytes())):
        if isinstance(node, ast.Assign):
            try:
                found[ast.unparse(node.targets[0])] = ast.literal_eval(node.value)
            except ValueError:
                continue
    return found


def json_lines(path: Path) -> list[Any]:
    """Read a JSON Lines file, and return the value of each non-empty line."""
    return [json.loads(line) for line in split_lines(decode_file(path.read_bytes())) if line.strip()]


def _dataset_folder(dataset: str) -> Path:
    if (folder := Path(dataset).expanduser()).is_dir():
        return folder
    return Path(snapshot_download(dataset, repo_type="dataset", allow_patterns=["*.parquet", "*.arrow"]))


def dataset_rows(dataset: str) -> Iterator[dict[str, Any]]:
    """Yield the rows of a Hugging Face dataset in Parquet or Arrow files, from a folder or from the hub."""
    folder = _dataset_folder(dataset)
    for path in sorted(folder.rglob("*.parquet")) or sorted(folder.rglob("data-*.arrow")):
        is_parquet = path.suffix == ".parquet"
        for batch in pq.ParquetFile(path).iter_batches(16) if is_parquet else pa.ipc.open_stream(path):
            yield from batch.to_pylist()
