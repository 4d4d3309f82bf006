"""A shrunken demo, from its sources to its closing text, with the trainings that it leaves out."""

import re
import shlex

import pytest

from nextscale.jobs.common.training.reporting.run_files import sampled_steps

SMALL = {
    "sources.t2i.count": 100,
    "sources.edit.count": 60,
    "sources.subject.count": 40,
    "sources.video.count": 20,
    "stages.pretrain_256.steps": 12,
    "stages.pretrain_256.workers": 1,
    "stages.sft.steps": 6,
    "task_evaluation.examples": 3,
}


@pytest.mark.integration
def test_the_demo_rejects_its_planted_records_and_its_suggested_settings_run(
    ray_session, in_process, tmp_path
):
    done = in_process("demo", *(word for key, value in SMALL.items() for word in ("--set", f"{key}={value}")))
    assert done.returncode == 0, done.stderr
    for planted in ("solid 2", "no_shared_subject 30", "static 1"):
        assert planted in done.stderr
    assert re.search(
        r"^accuracy on 3 new tests +chance +before +after +with a wrong input$", done.stdout, re.M
    )
    assert re.search(r"^  recolour +7% +0% ", done.stdout, re.M)
    assert "began with random weights; the image tokenizer is that of builtin" in done.stdout
    (training,) = tmp_path.glob("home/checkpoints/pretrain_256/*")
    assert sampled_steps(str(training)) == [1, 10, 12]

    commands = [shlex.split(line) for line in done.stdout.splitlines() if line.startswith("  add ")]
    keys = [words[words.index("--set") + 1].partition("=")[0] for words in commands]
    assert len(keys) == 3
    added = in_process("run", *(word for key in keys for word in ("--set", f"{key}=2")))
    assert added.returncode == 0, added.stderr
    assert {one.name for one in tmp_path.glob("home/checkpoints/*")} >= {"alignment", "continued", "rl"}
    assert "  add " not in added.stdout
