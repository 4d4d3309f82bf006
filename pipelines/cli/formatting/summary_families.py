"""Describe the evaluation of every family for a run's summary, and suggest a command for each task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from nextscale.infra.families import FAMILIES, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, read_manifest, read_table
from nextscale.pipelines.api.suggested_commands import shorten_path

_TASKS = {name: spec.command_label for name, spec in SPECS.items() if spec.command_label}
"""The label of the suggested command for each family besides `t2i` that `nextscale generate` can show."""

_MAX_PROMPT = 100

OWN_IMAGE = "input.png"
"""The file name that stands for an image of the user's in a suggested command."""


@dataclass(frozen=True)
class _Score:
    """A score of a family's results against their targets."""

    key: str
    title: str
    results: str
    """The noun for the results that have this score."""
    least_gain: float
    """The smallest difference that makes a result better. It is negative if lower scores are better."""

    def compare(self, figures: Mapping[str, Any]) -> dict[str, str]:
        """Return `better`, `worse` or `no better` for each baseline with this score, by its suffix."""
        gains = {
            suffix: (figures[self.key] - figures[self.key + suffix]) / self.least_gain
            for suffix in _BASELINES
            if self.key + suffix in figures
        }
        return {
            suffix: "better" if gain >= 1 else "worse" if gain <= -1 else "no better"
            for suffix, gain in gains.items()
        }


_PIXEL_ERROR = _Score("pixel_error", "pixel error", "images", -0.01)
# A blurred image has a low pixel error, so the similarity decides if there is one.
_SCORES = (
    _Score("similarity", "similarity to the target", "images", 0.03),
    _PIXEL_ERROR,
    _Score("word_overlap", "word overlap with the target", "texts", 0.05),
)
_BASELINES = {"_at_start": "at the start", "_of_tokenized_copy": "a copy of the input"}
"""The name of each baseline, by the suffix of its scores. A model's best copy has passed the tokenizer."""


def describe_families(folder: str, stage: str, verbose: bool = False) -> Iterator[str]:
    """Yield a heading, and for each family its held-out loss, a verdict on its results, and its sheet.

    A loss can fall while the results get worse, so a loss never stands alone. `verbose` adds each family's
    control and its other scores.
    """
    families, sheets = read_manifest(folder).metadata["families"], Output(folder).pictures()
    if families:
        yield f"held-out loss, from the start to the end of {stage}:"
    for family in (one for one in FAMILIES if one in families):
        own = families[family]
        line = f"  {family}: {own['loss_at_start']:.2f} to {own['loss']:.2f} ({own['documents']:,} held out)"
        if "shuffled_inputs" in own and not verbose:
            line += f"; {'uses' if _uses_input(own) else 'may ignore'} its input image"
        yield line
        verdict = _judge_results(own)
        yield from (f"    {one}" for one in (verdict, *(_describe_inputs(own) if verbose else ())) if one)
        if family in sheets:
            yield f"    examples{'' if verdict else ', not scored'}: {shorten_path(sheets[family])}"


def _judge_results(figures: Mapping[str, Any]) -> str:
    """Say whether a family's results beat the start and a copy of the input. Return "" without scores."""
    score = next((one for one in _SCORES if one.compare(figures)), None)
    if score is None:
        return ""
    words = score.compare(figures)
    verdicts = (
        f"{word} than {_BASELINES[suffix]} ({figures[score.key + suffix]:.2f})"
        for suffix, word in words.items()
    )
    line = f"its {score.results} are {' and '.join(verdicts)}: {score.title} {figures[score.key]:.2f}"
    # An encoder hardly sees an edit of colours. A blur lowers the pixel error too, but it loses similarity.
    is_level = score is not _PIXEL_ERROR and words.get("_at_start") == "no better"
    if is_level and set(_PIXEL_ERROR.compare(figures).values()) == {"better"}:
        line += ". By pixel error, which sees colours, they are better"
    return line


def list_task_commands(folder: str, image: str | None = None) -> Iterator[tuple[str, list[str]]]:
    """Yield a label and the arguments of `generate` for each family, from one of its held-out examples.

    `image` replaces the example's input image. An input image in a bucket cannot be passed to `--image`, so
    its command names `input.png` instead.
    """
    rows = read_table(storage.join(folder, "data/examples.parquet")).to_pylist()
    for family, label in _TASKS.items():
        usable = [row for row in rows if row["family"] == family and _is_plain(row["instruction"])]
        if not (row := max(usable, key=lambda one: bool(one["instruction"]), default=None)):
            continue
        arguments = ["generate", row["instruction"] or "<image>"]
        if row["input_path"]:
            place = storage.join(folder, row["input_path"])
            arguments += [
                "--image",
                image or (OWN_IMAGE if storage.is_remote(place) else shorten_path(place)),
            ]
        yield label, arguments if row["target_path"] else [*arguments, "--text"]


def _uses_input(figures: Mapping[str, Any]) -> bool:
    """Return whether the loss of a family's targets is clearly higher with shuffled input images."""
    return bool(figures.get("shuffled_gain_interval", (0, 0))[0] > 0)


def _describe_inputs(figures: Mapping[str, Any]) -> Iterator[str]:
    if "shuffled_inputs" in figures:
        verdict = "" if _uses_input(figures) else "; not clearly higher, so the model may ignore its input"
        losses = f"{figures['own_inputs']:.2f}, and {figures['shuffled_inputs']:.2f} with shuffled inputs"
        yield f"loss of the target: {losses}{verdict}"
    for name in (one for one in ("similarity", "pixel_error") if f"{one}_of_copy" in figures):
        baselines = f"copying the input: {figures[f'{name}_of_copy']:.3f}"
        if (tokenized := figures.get(f"{name}_of_tokenized_copy")) is not None:  # Older outputs lack it.
            baselines += f", and {tokenized:.3f} after the tokenizer"
        yield f"{name.replace('_', ' ')} against the target: {figures[name]:.3f} ({baselines})"


def _is_plain(prompt: str) -> bool:
    """Return whether a prompt can be pasted into a shell, and is neither an option nor has a placeholder."""
    return (
        len(prompt) <= _MAX_PROMPT
        and prompt.isprintable()
        and "<" not in prompt
        and not prompt.startswith("-")
    )
