"""The notebook for a free GPU, in a real kernel on the CPU, with little data and tiny networks."""

import os
import sys
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient
from nbclient.exceptions import CellExecutionError
from tests.unified_inputs import FOLDERS, STAGES, as_options, shrink_captioned_steps, write_unified_inputs
from tests.waiting import JOB_DEADLINE_SECONDS

ROOT = Path(__file__).parents[2]
NOTEBOOK = ROOT / "examples/notebook/first_gpu_run.ipynb"


def execute(folder, **parameters):
    """Run all cells, with other values for the first cell's variables. Return the cells' outputs."""
    notebook = nbformat.read(NOTEBOOK, as_version=4)
    (cell,) = (one for one in notebook.cells if "parameters" in one.metadata.get("tags", ()))
    for name, value in parameters.items():
        assert f"\n{name} = " in cell.source
        cell.source += f"\n{name} = {f'Path({str(value)!r})' if isinstance(value, Path) else repr(value)}"
    client = NotebookClient(notebook, timeout=JOB_DEADLINE_SECONDS, resources={"metadata": {"path": folder}})
    # make only prints what it would do, because the tests run in the environment that it would install.
    client.execute(env=os.environ | {"MAKEFLAGS": "--dry-run", "PIP_CONSTRAINT": "of the host"})
    return [output for cell in notebook.cells for output in cell.get("outputs", ())]


def test_the_notebook_stores_no_outputs():
    cells = nbformat.read(NOTEBOOK, as_version=4).cells
    assert cells
    assert not any(cell.get("outputs") or cell.get("execution_count") for cell in cells)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("repository", "message"), [("", "Set REPOSITORY in the first cell"), ("missing", "The command failed")]
)
def test_a_repository_that_cannot_be_cloned_stops_the_notebook(tmp_path, repository, message):
    with pytest.raises(CellExecutionError) as caught:
        execute(tmp_path, REPOSITORY=repository)
    assert message in caught.value.evalue


@pytest.mark.chaos
def test_all_cells_run_and_show_the_results(tmp_path):
    overrides = write_unified_inputs(tmp_path) | shrink_captioned_steps(tmp_path)
    overrides |= {
        f"{section}.workers": 1 for section in ("reinforcement", *(f"stages.{one}" for one in STAGES))
    }
    outputs = execute(
        tmp_path,
        CHECKOUT=ROOT,
        VENV=Path(sys.prefix),
        CHECK_OPTIONS=["--device", "cpu", "--only", "generation/text"],
        DATA_OPTIONS=[f"--{FOLDERS[one]}={tmp_path / FOLDERS[one]}" for one in ("t2i", "subject", "video")],
        RUN_OPTIONS=as_options(overrides),
    )
    printed = "".join(output.get("text", "") for output in outputs)
    assert "ok     generation/text" in printed
    titles = [output["data"].get("text/markdown", "") for output in outputs if "data" in output]
    for key in (
        "training/pretrain_large",
        "training/rl",
        "evaluation/rl/fixed_prompts**: samples",
        "pretrain_large/families",
    ):
        assert any(key in title for title in titles), key
    assert "image/png" in outputs[-1]["data"]
