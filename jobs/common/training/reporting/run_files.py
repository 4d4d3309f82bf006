"""Access the metrics and sample images of a finished or running training, and name its checkpoints.

This module does not import torch.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import open_table, read_table
from nextscale.jobs.common.training.checkpoints.files import files_by_step, find_files, folder_of, is_finished

METRICS = "data/metrics.parquet"
"""The path, within a finished training's output, of the table with the metrics of each step."""

SCALE_METRIC, OVERFLOW_METRIC = "gradient_scale", "overflow"
"""The names of an fp16 step's metrics for the loss scale that it used, and for whether it overflowed."""

_SAMPLES = "samples"
_PROMPTS = re.compile(r".*/step-([0-9]{8})/prompts\.json")
_PART = re.compile(r"(?P<run>.*/[0-9a-f]{16})(?:/model|/exports/step-(?P<steps>[0-9-]+))?/?")


def name_of(run: str) -> str:
    """Return the short name that commands use for the training in a folder, such as `pretrain/4f0c2a19`."""
    stage, fingerprint = run.rstrip("/").split("/")[-2:]
    return f"{stage}/{fingerprint[:8]}"


def measurements(run: str, columns: Sequence[str] | None = None) -> pa.Table | None:
    """Read the table of a training's per-step metrics, optionally only the columns that match some patterns.

    For an unfinished training, the table ends at the newest checkpoint. Return None if it has no checkpoint.
    """
    if storage.exists(storage.join(run, METRICS)):
        return _read_matching_columns(storage.join(run, METRICS), columns)
    for step, names in reversed(files_by_step(run).items()):
        with suppress(OSError, UserError):  # a running training may just have removed it
            if "metrics.parquet" in names and is_finished(run, step, names):
                return _read_matching_columns(storage.join(folder_of(run, step), "metrics.parquet"), columns)
    return None


def may_resume_without_fp16(run: str) -> bool:
    """Return whether a training could resume from a checkpoint that was not trained in fp16.

    The checkpoint may belong to another run of the same stage, such as a shorter one.
    """
    runs = {other for other, _ in find_files(run.rstrip("/").rpartition("/")[0])}
    tables = (measurements(other, ["step", SCALE_METRIC]) for other in runs)
    return any(table and table[-1:].to_pylist()[0].get(SCALE_METRIC) is None for table in tables)


def _read_matching_columns(uri: str, patterns: Sequence[str] | None) -> pa.Table:
    if patterns is None:
        return read_table(uri)
    with open_table(uri) as parquet:
        names = parquet.schema_arrow.names
    return read_table(uri, [n for n in names if any(n == one or fnmatchcase(n, one) for one in patterns)])


def export_folder(run: str, steps: Sequence[int]) -> str:
    """Return the folder for the model exported from a run's checkpoint, or from the mean of several."""
    return storage.join(run, f"exports/step-{'-'.join(f'{step:08d}' for step in steps)}")


def training_of(weights: str | None) -> tuple[str | None, tuple[int, ...]]:
    """Parse a path of weights in a home into the training's folder and the checkpoint steps.

    The steps are empty for the final model. The folder is None if the path does not belong to a training.
    """
    found = _PART.fullmatch(weights or "")
    steps = found["steps"].split("-") if found and found["steps"] else ()
    return found["run"] if found else None, tuple(map(int, steps))


def weights_name(weights: str) -> str:
    """Return a short name such as `pretrain/4f0c2a19@500` for a path of weights in a home.

    Any other string is returned unchanged.
    """
    run, steps = training_of(weights)
    return f"{name_of(run)}@{'+'.join(map(str, steps))}".rstrip("@") if run else weights


def locate_samples(run: str, step: int) -> str:
    """Return the folder for the sample images of a run's step."""
    return storage.join(run, _SAMPLES, f"step-{step:08d}")


def publish_samples(run: str, step: int, samples: Mapping[str, bytes]) -> None:
    """Store a step's sample images, given as PNG bytes keyed by prompt. The prompt list is written last."""
    folder = locate_samples(run, step)
    for number, png in enumerate(samples.values()):
        storage.publish_bytes(storage.join(folder, f"{number}.png"), png)
    storage.publish_bytes(storage.join(folder, "prompts.json"), json.dumps(list(samples)).encode())


def sampled_steps(run: str) -> list[int]:
    """Return the steps at which a run stored sample images, in ascending order."""
    files = storage.list_files(storage.join(run, _SAMPLES))
    return sorted(int(found[1]) for file in files if (found := _PROMPTS.fullmatch(file.uri)))


def samples_at(run: str, step: int) -> dict[str, str]:
    """Return the URIs of the sample images that a run stored at a step, keyed by prompt."""
    folder = locate_samples(run, step)
    prompts = json.loads(storage.read_bytes(storage.join(folder, "prompts.json")))
    return {prompt: storage.join(folder, f"{number}.png") for number, prompt in enumerate(prompts)}
