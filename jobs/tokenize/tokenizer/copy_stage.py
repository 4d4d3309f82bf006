"""The job that replaces an omitted tokenizer training stage, by copying the previous stage's model.

Later jobs can therefore read `tokenizer/joint` and `tokenizer/decoder`, whichever stages were trained.
"""

from __future__ import annotations

from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.tokenize.tokenizer.pretrained_names import CopySettings


def run(spec: JobSpec[CopySettings], _report: Reporter) -> Manifest:
    """Copy the model files of the job's only input to `model/` in the output.

    Raises:
        UserError: the input's model files are missing or damaged.
    """
    output, (key,) = Output(spec.output), spec.inputs
    with model_folder(only_input(spec, key)) as folder:
        paths = sorted(path for path in folder.iterdir() if path.suffix in (".json", ".safetensors"))
        files = [output.publish(f"model/{path.name}", path.read_bytes()) for path in paths]
    return commit(spec, files, Counts(), {"copy_of": key})
