"""The notebook in a real kernel, the code of docs/guide/python.md as a script, and a folder after kills."""

import json
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.forked_workers import warm_python
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_for_line, wait_until

ROOT = Path(__file__).parents[3]
EXAMPLE = ROOT / "examples" / "notebook"
COMMAND = str(Path(sys.executable).with_name("nextscale"))

INTERRUPT = """
import os, signal, threading, time

def interrupt_the_training():  # The notebook's timeout for a cell is the deadline of this loop.
    while not list(Path(project.home).glob("checkpoints/finetune/*")):
        time.sleep(0.05)
    os.kill(os.getpid(), signal.SIGINT)

handler = signal.getsignal(signal.SIGTERM)
threading.Thread(target=interrupt_the_training, daemon=True).start()
try:
    project.run("training/finetune")
except KeyboardInterrupt:
    print("interrupted", signal.getsignal(signal.SIGTERM) == handler)
"""


def test_the_notebook_stores_no_outputs():
    cells = json.loads((EXAMPLE / "tour.ipynb").read_text())["cells"]
    assert cells
    assert not any(cell.get("outputs") or cell.get("execution_count") for cell in cells)


@pytest.mark.chaos
def test_the_notebook_runs_in_a_kernel_also_after_an_interrupt(tmp_path):
    import nbformat
    from nbclient import NotebookClient

    shutil.copy(EXAMPLE / "recipe.yaml", tmp_path)
    notebook = nbformat.read(EXAMPLE / "tour.ipynb", as_version=4)
    at = next(n for n, cell in enumerate(notebook.cells) if 'run("training/finetune")' in cell.source)
    notebook.cells.insert(at, nbformat.v4.new_code_cell("from pathlib import Path" + INTERRUPT))
    NotebookClient(
        notebook, timeout=JOB_DEADLINE_SECONDS, resources={"metadata": {"path": tmp_path}}
    ).execute()
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", ())]
    assert any("interrupted True" in output.get("text", "") for output in outputs)
    assert sum("image/png" in output.get("data", ()) for output in outputs) >= 4
    assert "training/finetune" in notebook.cells[at + 1].outputs[-1]["data"]["text/plain"]


@pytest.mark.chaos
def test_the_code_of_the_manual_runs_as_a_script_without_a_guard(tmp_path):
    shutil.copy(EXAMPLE / "recipe.yaml", tmp_path)
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guide/python.md").read_text(), re.DOTALL)
    (tmp_path / "manual.py").write_text("\n".join(['print("started")', *blocks]))
    done = subprocess.run([sys.executable, "manual.py"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("started") == 1
    assert "red circle" in done.stdout
    assert "Did you mean 't2i/filtered'" in done.stdout


@pytest.mark.chaos
def test_a_folder_has_the_same_bytes_after_kills(tmp_path):
    (tmp_path / "prompts.txt").write_text("a red circle\ntwo stars\n" * 15)
    command = [warm_python(), COMMAND, "generate", "--model=builtin", "--prompts=prompts.txt", "--n=2", "-o"]
    subprocess.run([*command, "whole"], cwd=tmp_path, check=True)
    for number, images in ((signal.SIGKILL, 5), (signal.SIGINT, 20)):
        with child_process(
            [*command, "killed"], stop_signal=signal.SIGTERM, cwd=tmp_path, stderr=subprocess.PIPE, text=True
        ) as process:
            wait_until(
                lambda images=images: len(list(tmp_path.glob("killed/*.png"))) >= images,
                f"{images} generated images",
                interval=0.01,
                process=process,
            )
            process.send_signal(number)
            _, said = process.communicate(timeout=DEADLINE_SECONDS)
        assert process.returncode in (-signal.SIGKILL, 130)
    assert said.endswith("interrupted: run the same command again to continue\n")
    subprocess.run([*command, "killed"], cwd=tmp_path, check=True)
    whole, killed = ({p.name: p.read_bytes() for p in (tmp_path / n).iterdir()} for n in ("whole", "killed"))
    assert len(whole) == 62
    assert killed == whole


@pytest.mark.chaos
def test_an_interrupted_sheet_does_not_promise_to_continue(tmp_path):
    command = [warm_python(), COMMAND, "generate", "--model", "builtin", *(f"{n} stars" for n in range(500))]
    with child_process(
        command, stop_signal=signal.SIGTERM, cwd=tmp_path, stderr=subprocess.PIPE, text=True
    ) as process:
        assert wait_for_line(process.stderr, "the generation to start").endswith("started\n")
        process.send_signal(signal.SIGINT)
        _, said = process.communicate(timeout=DEADLINE_SECONDS)
    assert process.returncode == 130
    assert said.endswith("interrupted: nothing was written. With -o FOLDER, finished images are kept\n")
