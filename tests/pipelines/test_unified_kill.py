"""SIGKILL in each phase of the recipe `unified`, then the same command: the same bytes as without a kill."""

import signal
import subprocess

import pytest
from tests.forked_workers import kill_group, warm_python
from tests.pipelines.test_run_kill import NEVER_FINISHING, finished_checkpoints, published
from tests.published import SD_VAE
from tests.unified_inputs import (
    STAGES,
    as_options,
    name_sources,
    shrink_captioned_steps,
    write_unified_inputs,
)
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_until

from nextscale.infra.outputs.manifest import read_manifest

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("forked_python")]

KILLED = {
    "edit/scored": "curated/edit/scored",
    "video/interleaved": "curated/video/interleaved",
    "tokens/subject": "tokens/subject",
    "packs/pretrain_small": "packs/pretrain_small",
    "training/pretrain_small": "checkpoints/pretrain_small",
    "training/pretrain_large": "checkpoints/pretrain_large",
    "training/rl": "checkpoints/rl",
    "evaluation/pretrain_large/families": "evals/pretrain_large/families",
}
"""The assets in which the run is killed, in their order, and their folders."""


FROM_SCRATCH = ("levels", "model.", "tokenizer.autoencoder", "tokenizer.sizes", "tokens.views")
"""The key prefixes of the overrides that replace the base model and its tokenizer with tiny networks."""


@pytest.mark.parametrize("from_base", [False, True], ids=["from_scratch", "from_base"])
def test_a_kill_in_each_phase_changes_no_byte(tmp_path, request, from_base):
    overrides = write_unified_inputs(tmp_path) | shrink_captioned_steps(tmp_path) | name_sources(tmp_path)
    overrides |= {"stages.pretrain_small.workers": 1, "stages.pretrain_large.steps": 40}
    if from_base:
        request.getfixturevalue("published")(SD_VAE)
        overrides = {key: value for key, value in overrides.items() if not key.startswith(FROM_SCRATCH)}
        overrides |= {f"stages.{stage}.packing.max_tokens": 1536 for stage in STAGES}

    def start(home, held=""):
        command = [warm_python(), "-c", NEVER_FINISHING, held, "run", "--recipe=unified", f"--home={home}"]
        options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}
        return child_process(
            [*command, *as_options(overrides)], stop_signal=signal.SIGTERM, start_new_session=True, **options
        )

    def finish(home):
        with start(home) as run:
            _, log = run.communicate(timeout=JOB_DEADLINE_SECONDS)
        assert run.returncode == 0, log
        return published(home)

    home, steps = tmp_path / "killed", {}
    for asset, name in KILLED.items():
        folder = home / name
        with start(home, asset) as run:
            try:
                wait_until(
                    lambda folder=folder: finished_checkpoints(folder) or any(folder.rglob("units/*.json")),
                    f"a checkpoint or a finished unit of {asset}",
                    seconds=JOB_DEADLINE_SECONDS,
                    process=run,
                )
            finally:
                kill_group(run)
                print(run.communicate(timeout=DEADLINE_SECONDS)[1])
        assert not any(folder.rglob("manifest.parquet"))
        steps[asset] = max(finished_checkpoints(folder), default=0)
    assert 0 < steps["training/pretrain_large"] < 40, "the kill must interrupt Muon under DeepSpeed"
    (first_stage,) = (home / KILLED["training/pretrain_small"]).iterdir()
    assert read_manifest(str(first_stage)).metadata["pretrained"] == ("unified-base" if from_base else None)
    assert finish(home) == finish(tmp_path / "undisturbed")
