"""Read another project's tokenizer checkpoint without running its code, and convert its tensors to ours."""

from __future__ import annotations

import argparse
import pickle
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import Tensor

from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.meta_init import init_on_meta
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.tokenizer import ImageTokenizer
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE

Shape = tuple[int, ...]
SourceOf = Callable[[str, TokenizerConfig], tuple[list[str], Callable[..., Tensor]]]

WRAPPERS = ("ema", "model", "state_dict")
"""The keys under which training checkpoints store weights. The first present is used, as in TokenFlow."""

ZIP = b"PK\x03\x04"
"""The first bytes of a torch checkpoint. Older checkpoints lack them, and cannot be memory-mapped."""

PARALLEL = "module."
"""The prefix that data-parallel training adds to the name of every tensor."""

SHOWN_PROBLEMS = 4
"""The maximum number of problems that an error message lists. Further problems are only counted."""

OWN = "code_use"
"""The name of our buffer of code usage counts. Imported checkpoints lack it, so it starts at zero."""


@dataclass(frozen=True)
class SourceTensor:
    """The report on one tensor of an imported checkpoint: which of our weights use it, or why none does."""

    name: str
    shape: Shape
    loaded_as: tuple[str, ...]
    unused: str


@dataclass(frozen=True)
class Converted:
    """The config and weights of a tokenizer converted from another project's checkpoint.

    `report` has one entry per tensor of the checkpoint, in order.
    """

    config: TokenizerConfig
    weights: dict[str, Tensor]
    report: tuple[SourceTensor, ...]

    def save(self, folder: Path) -> None:
        """Write the converted tokenizer's `config.json` and `model.safetensors` into an existing folder."""
        self.config.save(folder)
        contiguous = {name: tensor.contiguous() for name, tensor in self.weights.items()}
        save_file(contiguous, folder / WEIGHTS_FILE)


def read_checkpoint(path: Path) -> dict[str, Tensor]:
    """Read the state dict of a `.safetensors` file or of a torch file; its tensors stay on disk.

    Besides torch's own classes, only `argparse.Namespace` is accepted: training scripts keep their arguments
    in one, and it is a plain container that sets attributes and runs nothing.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file has another format, contains objects of other classes, or has no state dict.
    """
    with path.open("rb") as file:
        begin = file.read(len(ZIP))
    if path.suffix == ".safetensors":
        try:
            with explain_lfs_pointers(path):
                return _unwrap(load_file(path))
        except SafetensorError as error:
            raise ValueError(f"not a safetensors file: {error}") from error
    if begin != ZIP:
        with explain_lfs_pointers(path):
            raise ValueError("not a checkpoint written by torch 1.6 or later")
    try:
        with torch.serialization.safe_globals([argparse.Namespace]):
            checkpoint = torch.load(path, map_location="cpu", weights_only=True, mmap=True)
    except pickle.UnpicklingError as error:
        raise ValueError(
            "it contains more than tensors and plain values, which is not unpickled; where it was created, "
            "save only the weights with safetensors.torch.save_file, and import that file"
        ) from error
    except (OSError, RuntimeError, EOFError) as error:
        raise ValueError(f"a damaged torch checkpoint: {str(error).splitlines()[0]}") from error
    return _unwrap(checkpoint)


def _unwrap(checkpoint: Any) -> dict[str, Tensor]:
    """Return the state dict inside a loaded checkpoint, without the prefix that parallel training adds."""
    if isinstance(checkpoint, dict):
        checkpoint = next((checkpoint[name] for name in WRAPPERS if name in checkpoint), checkpoint)
    if not isinstance(checkpoint, dict) or not all(
        isinstance(name, str) and isinstance(value, Tensor) for name, value in checkpoint.items()
    ):
        raise ValueError(f"no state dict, neither under {', '.join(WRAPPERS)} nor at the top level")
    if all(name.startswith(PARALLEL) for name in checkpoint):
        return {name.removeprefix(PARALLEL): tensor for name, tensor in checkpoint.items()}
    return dict(checkpoint)


def assemble(
    state: Mapping[str, Tensor],
    written: Mapping[str, str],
    config: TokenizerConfig,
    source_of: SourceOf,
    reason_unused: Callable[[str, TokenizerConfig], str],
) -> Converted:
    """Build our tokenizer's float32 weights from a foreign state dict, and account for each of its tensors.

    The tensors may be on any device, including `meta`.

    Args:
        state: the checkpoint's state dict.
        written: a map from the normalised names that the two functions below use to the names in `state`.
        config: the configuration of the tokenizer to build.
        source_of: returns the names of the tensors that one of our weights needs, and a function to build it.
        reason_unused: returns why a tensor is not needed, or an empty string for an unknown tensor.

    Raises:
        ValueError: tensors are missing, unknown or of the wrong shape. The message names the first few.
    """
    tensors = {name: state[source] for name, source in written.items()}
    weights, uses, problems = _make_weights(tensors, config, source_of)
    report = []
    for name, source in written.items():
        unused = "" if uses[name] else reason_unused(name, config)
        report.append(SourceTensor(source, tuple(state[source].shape), tuple(uses[name]), unused))
        if not uses[name] and not unused:
            problems.append(f"{source} is unknown")
    if problems:
        more = len(problems) - SHOWN_PROBLEMS
        raise ValueError("; ".join(problems[:SHOWN_PROBLEMS]) + (f"; and {more} more" if more > 0 else ""))
    return Converted(config, weights, tuple(report))


def _make_weights(
    tensors: Mapping[str, Tensor], config: TokenizerConfig, source_of: SourceOf
) -> tuple[dict[str, Tensor], defaultdict[str, list[str]], list[str]]:
    """Build each of our weights from the checkpoint's tensors.

    Returns:
        Our weights, the names of the weights that each checkpoint tensor went into, and a list of problems.
    """
    try:
        with init_on_meta():
            wanted = ImageTokenizer(config).state_dict()
    except (ValueError, RuntimeError, AssertionError) as error:
        raise ValueError(f"the checkpoint's sizes do not fit a tokenizer: {error}") from error
    weights: dict[str, Tensor] = {}
    uses: defaultdict[str, list[str]] = defaultdict(list)
    problems: list[str] = []
    for name, like in wanted.items():
        if name == OWN:
            weights[name] = torch.zeros(like.shape, dtype=like.dtype)
            continue
        sources, make = source_of(name, config)
        for source in sources:
            uses[source].append(name)
        if missing := [f"{source} is missing" for source in sources if source not in tensors]:
            problems += missing
            continue
        parts = [tensors[source] for source in sources]
        made: Tensor | None = None
        with suppress(RuntimeError, IndexError):
            made = make(*parts)
        if made is None or made.shape != like.shape:
            shapes = ", ".join(f"{n} {tuple(p.shape)}" for n, p in zip(sources, parts, strict=True))
            problems.append(f"{shapes} cannot form {name} {tuple(like.shape)}")
        else:
            weights[name] = made.to(like.dtype)
    return weights, uses, problems


def shape_of(shapes: Mapping[str, Shape], name: str, dimensions: int) -> Shape:
    """Return the shape of a checkpoint's tensor by name, checking that it has `dimensions` dimensions.

    Raises:
        ValueError: the tensor is missing or empty, or has another number of dimensions.
    """
    found = shapes.get(name)
    if found is None or len(found) != dimensions or 0 in found:
        what = "is missing" if found is None else f"is {found}, but should have {dimensions} dimensions"
        raise ValueError(f"{name} {what}")
    return found


def count_of(shapes: Mapping[str, Shape], prefix: str) -> int:
    """Count the direct submodules below `prefix` in a checkpoint's tensor names, such as numbered layers."""
    start = f"{prefix}."
    return len({name[len(start) :].split(".")[0] for name in shapes if name.startswith(start)})


def multipliers_of(widths: Sequence[int], channels: int) -> tuple[int, ...]:
    """Return the width of each resolution of a CNN as a multiple of its base width `channels`."""
    if not widths or any(width % channels for width in widths):
        raise ValueError(f"widths {widths} are not multiples of the first, {channels}")
    return tuple(width // channels for width in widths)


def match_name(pattern: str, name: str) -> re.Match[str] | None:
    """Match a tensor name against a pattern, in which each wildcard is a regular expression group.

    `#` matches a number, `@` matches `weight` or `bias`, and `*` matches any text.
    """
    for sign, expression in {".": r"\.", "#": r"(\d+)", "@": "(weight|bias)", "*": "(.+)"}.items():
        pattern = pattern.replace(sign, expression)
    return re.fullmatch(pattern, name)
