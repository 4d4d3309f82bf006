"""The job in place of a training that the recipe leaves out: publishes the tokenizer before it, unchanged.

Later jobs read `tokenizer/joint` and `tokenizer/decoder` whichever trainings there were.
"""

from __future__ import annotations

from nextscale.infra.catalogue import Counts
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.models.load import model_folder
from nextscale.jobs.tokenizer.pretrained_names import CopySettings


def run(spec: JobSpec[CopySettings], _report: Reporter) -> Manifest:
    """Publish the model of the only input under `model/`.

    Raises:
        UserError: its files are missing or damaged.
    """
    output, (key,) = Output(spec.output), spec.inputs
    with model_folder(only_input(spec, key)) as folder:
        paths = sorted(path for path in folder.iterdir() if path.suffix in (".json", ".safetensors"))
        files = [output.publish(f"model/{path.name}", path.read_bytes()) for path in paths]
    return commit(spec, files, Counts(), {"copy_of": key})
