"""A tiny tokenizer and a few packs, published like the outputs of the jobs before training."""

from __future__ import annotations

import gc
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import torch
from tests.forked_workers import warm_python
from tests.jobs.support import NARROW_MODEL
from tests.waiting import JOB_DEADLINE_SECONDS, child_process

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output
from nextscale.jobs.common.formats.schemas import (
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.reporting.publish import publish_folder
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.settings import Stage, TrainSettings
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

SCHEDULES = [square([1, 2, 3], 16), ScaleSchedule("wide", ((1, 1), (1, 2), (2, 3)), 16)]
"""Packs contain one shape or both, so processes that share a step see different ones."""
CODES = TokenizerConfig.preset("tiny").codebook_size


@pytest.fixture(autouse=True)
def _one_thread() -> None:
    """Small models run slower with more threads, especially next to other work."""
    torch.set_num_threads(1)


@pytest.fixture(autouse=True)
def _no_forced_collections(monkeypatch: pytest.MonkeyPatch) -> None:
    """DeepSpeed collects all garbage several times to start an engine, which takes longer than the rest."""
    monkeypatch.setattr(gc, "collect", lambda *_: 0)


@pytest.fixture(scope="session")
def tokenizer_folder(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A finished tokenizer with the codebook of `tiny`. Its CNNs are shallow, so that it loads quickly."""
    folder, tiny = tmp_path_factory.mktemp("tokenizer"), TokenizerConfig.preset("tiny")
    tokenizer = ImageTokenizer(replace(tiny, stem=16, multipliers=(1,)))
    tokenizer.quantizer = ImageTokenizer(tiny).quantizer
    tokenizer.save_pretrained(folder / "model")
    output = Output(str(folder))
    files = [
        output.publish(f"model/{path.name}", path.read_bytes())
        for path in sorted((folder / "model").iterdir())
    ]
    _commit(output, "tokenizer/joint", files)
    return output.uri


@pytest.fixture(scope="session")
def packs_folder(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Seven finished packs of one to three documents, in two files."""
    return write_packs(tmp_path_factory.mktemp("packs"), [4, 3])


@pytest.fixture(scope="session")
def small_model(tmp_path_factory: pytest.TempPathFactory, tokenizer_folder: str) -> str:
    """A finished training to start from."""
    return publish_small_model(tmp_path_factory.mktemp("small"), tokenizer_folder)


def write_packs(folder: Path, files: list[int], held_out: int = 0) -> str:
    """Publish packs of random documents: `files` gives the number in each file, `held_out` that of others."""
    output = Output(str(folder))
    schema = with_metadata(PACKS_SCHEMA, SCHEDULES, {"stage": "test"})
    entries, first = [], 0
    names = [f"packs-{number:05d}" for number in range(len(files))]
    for name, count in zip([*names, "held-out-00000"], [*files, held_out], strict=True):
        if count:
            table = pa.Table.from_pylist([pack_row(first + i) for i in range(count)], schema=schema)
            entries.append(output.publish_table(f"data/{name}.parquet", table, 2))
        first += count
    entries.append(output.publish_table("data/catalogue.parquet", pa.table({"x": [1]})))
    _commit(output, "packs/first", entries)
    return output.uri


def publish_small_model(folder: Path, tokenizer: str, **changes: Any) -> str:
    """A finished training of a transformer that trains quickly on the packs. Some weights are -0."""
    sizes = {"hidden": 32, "layers": 2, "heads": 2, "kv_heads": 1, "intermediate": 48}
    vocabularies = {"text_vocabulary": load_text_tokenizer().size, "codebook_size": CODES, "end_id": 0}
    codebook = ImageTokenizer.from_pretrained(f"{tokenizer}/model").codebook()
    torch.manual_seed(0)
    config = TransformerConfig(**sizes, **vocabularies, codebook_width=codebook.shape[1], **changes)
    model = NextScaleTransformer(config)
    model.set_codebook(codebook)
    for parameter in model.parameters():
        parameter.data += 0.02 * torch.randn_like(parameter)
        parameter.data.view(-1)[:8] = -0.0
    model.save_pretrained(folder / "saved")
    output = Output(str(folder))
    _commit(output, "training/before", publish_folder(output, str(folder / "saved")))
    return output.uri


def pack_row(number: int) -> dict[str, Any]:
    """A pack whose content depends only on its number."""
    documents = [_document(number * 10 + i) for i in range(number % 3 + 1)]
    tokens = sum(d["tokens"] for d in documents)
    return {"pack": number, "documents": documents, "tokens": tokens, "cost": 1.0}


def _document(sample_id: int) -> dict[str, Any]:
    rng = np.random.default_rng(sample_id)
    ids = rng.integers(0, load_text_tokenizer().size, 3 + sample_id % 7).astype(np.uint32)
    schedule = SCHEDULES[sample_id // 2 % 2]
    codes = [rng.integers(0, CODES, schedule.tokens).astype(np.uint16) for _ in range(2)]
    image = SegmentTokens("image", True, np.empty(0, np.uint32), schedule.name, *codes)
    document = DocumentTokens(sample_id, "t2i", (SegmentTokens("text", True, ids), image))
    return to_row(document, len(ids) + schedule.tokens + 1, 1) | {"repeat": 0}


def _commit(output: Output, asset: str, files: list[FileEntry]) -> None:
    manifest = Manifest(
        asset=asset,
        partition=None,
        fingerprint="f",
        files=tuple(files),
        counts=Counts(),
        metadata={"tokens": 1000},
    )
    output.commit(manifest)


@pytest.fixture
def make_spec(tmp_path: Path, packs_folder: str, tokenizer_folder: str) -> Any:
    """`make_spec(name, previous=None, model=..., **stage)` -> a short stage that writes to `name`."""

    def make(
        name: str, previous: str | None = None, model: Model = NARROW_MODEL, **stage: Any
    ) -> JobSpec[TrainSettings]:
        defaults: dict[str, Any] = {
            "level": "test",
            "steps": 6,
            "packs_per_step": 2,
            "workers": 1,
            "learning_rate": 1e-3,
            "warmup_steps": 2,
            "checkpoint_every": 2,
            "packing": Packing(max_tokens=64),
        }
        settings = TrainSettings(stage_name="first", stage=Stage(**{**defaults, **stage}), model=model)
        (tmp_path / name).mkdir(exist_ok=True)
        inputs = {"packs/first": [packs_folder], "tokenizer/joint": [tokenizer_folder]}
        if previous:
            inputs["training/before"] = [previous]
        return JobSpec[TrainSettings](
            asset="training/first",
            fingerprint="f",
            seed=3,
            inputs=inputs,
            output=str(tmp_path / name / "run"),  # runs in the same folder share checkpoints
            settings=settings,
        )

    return make


@pytest.fixture
def commit_training() -> Any:
    """Publish the manifest of a stage whose training loop has finished."""

    def commit(spec: JobSpec[TrainSettings]) -> None:
        output = Output(spec.output)
        _commit(output, spec.asset, list(output.receipts()["training"].files))

    return commit


def run_two(program: str, folder: Path) -> list[Any]:
    """The last line that each of two processes prints, from JSON; they get their number and a folder."""
    command, paths = [warm_python(), "-c", program], {"PYTHONPATH": os.pathsep.join(sys.path)}
    options = {"stdout": subprocess.PIPE, "env": os.environ | paths}
    with (
        child_process([*command, "0", folder], **options) as first,
        child_process([*command, "1", folder], **options) as second,
    ):
        outputs = [process.communicate(timeout=JOB_DEADLINE_SECONDS)[0] for process in (first, second)]
    return [json.loads(output.splitlines()[-1]) for output in outputs]


@contextmanager
def job(spec: JobSpec[TrainSettings], **environment: str) -> Iterator[subprocess.Popen[bytes]]:
    """The command that runs a training as a process of its own."""
    path = Path(spec.output + "-spec.json")
    path.write_text(spec.model_dump_json())
    command = [
        sys.executable,
        "-m",
        "nextscale.jobs.main",
        "--job",
        "nextscale.jobs.train.run:run",
        "--spec",
        str(path),
    ]
    with child_process(command, stdout=subprocess.DEVNULL, env=os.environ | environment) as process:
        yield process
