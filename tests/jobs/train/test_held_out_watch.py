"""A training warns once when a family's held-out loss clearly rises, and keeps that family's best model."""

import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from tests.jobs.support import commit
from tests.jobs.train.conftest import SCHEDULES
from tests.jobs.train.test_train_watched import At
from tests.jobs.train.test_train_zero3 import publish_model, run_processes

from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.formats.schemas import (
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.training.checkpoints.reading import best_step, finished_steps
from nextscale.jobs.train.held_out.by_document import DocumentLoss
from nextscale.jobs.train.held_out.by_family import Source, read_family_losses
from nextscale.jobs.train.held_out.watch import HeldOutWatch
from nextscale.jobs.train.run import run

STEPS = 16


def observe(output, *courses, source=None):
    """Show a watch the losses of one family's documents at steps 0, 10, 20 and so on, and return its log."""
    watch = HeldOutWatch(str(output), (lines := []).append)
    for number, losses in enumerate(courses):
        rows = [DocumentLoss(str(n), 0, 0, 100 * loss, 100, 0, 0) for n, loss in enumerate(losses)]
        watch.observe(10 * number, source or Source(), [("edit", row) for row in rows])
    return lines


@pytest.mark.parametrize(
    ("rises", "warns"),
    [
        ([2.2, 2.3, 2.3, 2.32], True),
        ([-0.1, 0.6, 1.2, 7.42], True),  # too uneven for a t-test
        ([0.14, 0.15, 0.15, 0.16], True),  # far smaller than the differences between the documents
        ([0.02, 0.02, 0.02, 0.02], False),  # certain, but too small
        ([-0.2, 0.5, -0.1, 0.4], False),
        ([0, 0, 0, 3], False),
        ([1.0], True),
        ([0.15], False),
        ([float("nan")] * 4, False),
    ],
)
def test_only_a_clear_rise_is_a_warning(tmp_path, rises, warns):
    before = [3.31, 2.0, 4.62, 3.31][: len(rises)]
    assert len(observe(tmp_path, before, np.add(before, rises))) == warns


def test_the_warning_comes_once_and_compares_with_the_best_loss(tmp_path):
    assert observe(tmp_path, [6] * 4, [3.31] * 4, [5.59] * 4, [7] * 4, source=Source(base="mine")) == [
        "warning: the held-out loss of edit has risen from 3.31 at step 10 to 5.59 at step 20. "
        "The best model for edit so far is mine"
    ]


def test_a_checkpoint_that_does_not_exist_is_not_offered(tmp_path):
    output = tmp_path / "stage/0123456789abcdef"
    (line,) = observe(output, [3] * 4, [5] * 4, source=Source.of_training(str(output), [10]))
    assert line.endswith("from 3.00 before step 1 to 5.00 at step 10")


def test_an_unwritable_folder_is_logged_and_the_watch_goes_on(tmp_path):
    (tmp_path / "held-out").touch()
    lines = observe(tmp_path, [3] * 4, [5] * 4)
    assert [line.startswith("warning: ") for line in lines] == [False, True, False]


def build_pack(number, documents):
    """Build a pack from pairs of a family and a seed. Images use few codes, which a model learns at once."""
    rows = []
    for family, seed in documents:
        codes = np.random.default_rng(seed).integers(0, 8, SCHEDULES[0].tokens).astype(np.uint16)
        image = SegmentTokens("image", True, np.empty(0, np.uint32), SCHEDULES[0].name, codes, codes)
        text = SegmentTokens("text", False, np.array([5 + seed], np.uint32))
        rows.append(to_row(DocumentTokens(seed, family, (text, image)), len(codes) + 2, 1) | {"repeat": 0})
    return {"pack": number, "documents": rows, "tokens": sum(one["tokens"] for one in rows), "cost": 1.0}


@pytest.fixture
def overfitting(make_spec, tmp_path):
    """Build a stage that memorises its few images. Only the held-out `t2i` images are among them."""

    def build(name, holds_out=True, fingerprint="0123456789abcdef", **stage):
        folder, schema = tmp_path / f"packs-{holds_out}", with_metadata(PACKS_SCHEMA, SCHEDULES, {})
        packs = {"packs": [[("t2i", 0), ("video", 1)], [("t2i", 0), ("edit", 1)]]}
        if holds_out:
            packs["held-out"] = [[("t2i", 0)] * 40, [("edit", 2), ("edit", 3)], [("edit", 4), ("edit", 5)]]
        entries = [
            Output(str(folder)).publish_table(
                f"data/{kind}-00000.parquet",
                pa.Table.from_pylist([build_pack(*one) for one in enumerate(some)], schema=schema),
            )
            for kind, some in packs.items()
        ]
        commit(folder, "packs/first", entries, tokens=100)
        spec = make_spec(name, **{"steps": STEPS, "learning_rate": 2e-2, "decay": 0} | stage)
        inputs = spec.inputs | {"packs/first": [str(folder)]}
        return spec.model_copy(update={"inputs": inputs, "output": f"{tmp_path}/{name}/first/{fingerprint}"})

    return build


def train(spec, report=None):
    """Train a stage, and return its warnings and the course of the loss of `edit`."""
    run(spec, report := report or At())
    families = read_family_losses(spec.output, spec.settings.stage.steps)
    return [line for line in report.lines if line.startswith("warning: ")], families.get("edit")


class KilledError(Exception):
    pass


def kill():
    raise KilledError


@pytest.mark.integration
def test_a_training_warns_keeps_the_best_checkpoint_and_changes_no_weight(overfitting):
    spec, unwatched = overfitting("watched"), overfitting("unwatched", holds_out=False)
    (warning,), edit = train(spec)
    assert "loss of edit has risen" in warning
    assert warning.endswith(f"is first/01234567@{edit.best.step}")
    assert edit.start.step == 0 < edit.best.step < edit.risen_at < STEPS
    assert finished_steps(spec.output) == [edit.best.step, STEPS - 2, STEPS]
    assert best_step(spec.output) != edit.best.step
    assert train(unwatched) == ([], None)
    weights = [Path(one.output, "model/model.safetensors").read_bytes() for one in (spec, unwatched)]
    assert weights[0] == weights[1]


@pytest.mark.integration
def test_the_best_loss_survives_a_kill_and_an_extension(overfitting):
    whole, killed = overfitting("whole"), overfitting("killed")
    warnings, edit = train(whole)
    with pytest.raises(KilledError):
        run(killed, first := At(edit.risen_at - 1, kill))
    assert (first.lines, train(killed)) == ([], (warnings, edit))
    assert finished_steps(killed.output) == finished_steps(whole.output)

    (warning,), longer = train(overfitting("whole", fingerprint="f" * 16, steps=STEPS + 2))
    assert (longer.start, longer.best) == (edit.start, edit.best)
    assert warning.endswith(
        f"at step {STEPS + 2}. The best model for edit so far is first/01234567@{edit.best.step}"
    )


@pytest.mark.integration
def test_without_earlier_losses_the_resumed_checkpoint_is_the_start(overfitting):
    whole, killed = overfitting("whole"), overfitting("killed")
    manifest = run(whole, At())
    with pytest.raises(KilledError):
        run(killed, At(7, kill))
    shutil.rmtree(f"{killed.output}/held-out")
    other_data = overfitting("killed", fingerprint="f" * 16, resume_from="0123456789abcdef@6", weight_decay=0)
    for spec in (other_data, killed):
        (warning,), edit = train(spec)
        assert edit.start.step == 6
        assert warning.endswith("is first/01234567@6")
    assert run(killed, At()).files == manifest.files


@pytest.mark.chaos
def test_two_workers_with_sharded_weights_are_watched_across_a_kill(overfitting, tmp_path):
    before = {"training/before": [publish_model(tmp_path / "before", tied=False)]}
    settings = {"steps": 4, "workers": 2, "zero_stage": 3, "checkpoint_every": 1}
    specs = [overfitting(name, name != "unwatched", **settings) for name in ("whole", "killed", "unwatched")]
    whole, killed, unwatched = (one.model_copy(update={"inputs": one.inputs | before}) for one in specs)
    run_processes(tmp_path, [(whole, None), (killed, 3), (killed, None), (unwatched, None)])
    one, other = (read_family_losses(spec.output, 4) for spec in (whole, killed))
    assert one == other
    assert (one["edit"].start.step, len(one["edit"].latest.by_document)) == (0, 4)
    weights = (Path(spec.output, "model/model.safetensors") for spec in (whole, killed, unwatched))
    assert len({path.read_bytes() for path in weights}) == 1
