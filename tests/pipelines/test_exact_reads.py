"""`trace` agrees with what the workers of a real training read, across a kill and in further models."""

import json
import os
import signal
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest
from tests.pipelines.test_corrections import start_finetuning
from tests.waiting import JOB_DEADLINE_SECONDS, wait_until

from nextscale.assets.lineage.forget import plan_forgetting, to_forget
from nextscale.assets.lineage.stale_outputs import home_with_stale_outputs
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.lineage import trace_lineage

RECORDER = """
import importlib.abc, importlib.util, json, os, sys, time

def record(module):
    batches, step, read = module.PackLoader.batches, module.StageTrainer.step, []

    def recording_batches(loader, slots):
        read[:] = [one.sample_id for slot in slots if not slot.is_spare for one in loader.reader[slot.pack]]
        return batches(loader, slots)

    def recording_step(trainer, number, *arguments):
        with open(os.environ["READS"], "a") as file:
            print(json.dumps([trainer._task.output, number + 1, trainer._world.size, trainer._world.rank,
            read]), file=file)
        time.sleep(600 * (str(number + 1) == os.environ["HALT_AT"]))
        return step(trainer, number, *arguments)

    module.PackLoader.batches, module.StageTrainer.step = recording_batches, recording_step

class Finder(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == "nextscale.jobs.train.trainer":
            sys.meta_path.remove(self)
            spec = importlib.util.find_spec(name)
            run = spec.loader.exec_module
            spec.loader.exec_module = lambda module: (run(module), record(module))
            return spec

sys.meta_path.insert(0, Finder())
"""
"""A `sitecustomize` module that logs the documents of each step in every worker, and can halt at a step."""


@pytest.mark.chaos
def test_trace_agrees_with_the_workers_for_every_document(tmp_path):
    stage = {"steps": 4, "workers": 2, "packs_per_step": 3, "checkpoint_every": 2, "keep_every": 2}
    settings = {f"stages.finetune.{key}": value for key, value in stage.items()}
    project = start_finetuning(
        tmp_path, **settings, **{"stages.finetune.packing.max_tokens": 256, "curation.t2i.scores": {}}
    )
    project.save_recipe(tmp_path / "recipe.yaml")
    (tmp_path / "hook").mkdir()
    (tmp_path / "hook/sitecustomize.py").write_text(RECORDER)
    log = tmp_path / "reads.jsonl"
    log.touch()

    def start(*arguments, halt_at=""):
        environment = os.environ | {
            "PYTHONPATH": str(tmp_path / "hook"),
            "READS": str(log),
            "HALT_AT": halt_at,
        }
        environment.pop("RAY_ADDRESS", None)
        command = [Path(sys.executable).with_name("nextscale"), *arguments, "--home", project.home]
        return subprocess.Popen(command, env=environment, start_new_session=True)

    def read_log():
        return [json.loads(line) for line in log.read_text().splitlines()]

    run = ("run", "--select", "training/finetune")
    with start(*run, "--recipe", tmp_path / "recipe.yaml", halt_at="4") as killed:
        try:
            wait_until(
                lambda: sum(row[1] == 4 for row in read_log()) == 2, "step 4", seconds=JOB_DEADLINE_SECONDS
            )
        finally:
            os.killpg(killed.pid, signal.SIGKILL)
    assert start(*run, "--name", "first").wait(JOB_DEADLINE_SECONDS) == 0
    assert (
        start(*run, "--set=stages.finetune.steps=7", "--set=stages.finetune.workers=1").wait(
            JOB_DEADLINE_SECONDS
        )
        == 0
    )
    based = ["--set=stages.finetune.start_from=first@2", "--set=stages.finetune.steps=1", "--set=seeds=[5]"]
    assert start(*run, *based).wait(JOB_DEADLINE_SECONDS) == 0

    steps = defaultdict(
        dict
    )  # By training and step, the documents of each worker. A repeated step counts once.
    for folder, step, _, rank, ids in read_log():
        steps[folder].setdefault(step, {})[rank] = ids
    first, longer, based = steps
    assert [row[2] for row in read_log() if row[:2] == [first, 3]] == [2] * 4, (
        "step 3 ran twice on two workers"
    )
    assert min(steps[longer]) > 1, "the longer training continues from a checkpoint of the first"
    steps[longer] = steps[first] | steps[longer]

    def find_reads(folder, id_):
        return [
            step
            for step, ranks in sorted(steps[folder].items())
            for ids in ranks.values()
            for one in ids
            if one == id_
        ]

    workspace, outcomes = resume(project.home), set()
    for row in project.catalogue("packs/finetune").to_pylist():
        id_ = row["sample_id"]
        traced = {
            one.folder: one
            for own in trace_lineage(workspace, f"{id_:016x}").documents
            for one in own.checkpoints
        }
        for folder in steps:
            reads, found = find_reads(folder, id_), traced[folder]
            assert (found.reads, found.first_step) == (len(reads), min(reads, default=None))
            assert all(count == sum(one <= step for one in reads) for step, count in found.reads_by_step)
        assert traced[based].inherited_reads == sum(one <= 2 for one in find_reads(first, id_))
        home = home_with_stale_outputs(workspace.stored(), workspace.project())
        (entry,) = to_forget(project.home, plan_forgetting(home, workspace.project(), [f"{id_:016x}"]))
        assert set(entry.checkpoints) == {folder for folder, one in traced.items() if one.saw}
        outcomes.add(traced[based].saw)
    assert outcomes == {True, False}, "some documents were packed, but never read"
