"""Count the operators and synchronisations of the recipe `unified-continue` on the tests' pretend GPU.

    python -m bench.gpu.launches [training] [grpo] [evaluation] [--folder FOLDER]

A small model waits for kernel launches and not for arithmetic, so these counts bound its speed on a GPU.

- `training` counts a step of the first stage, as the mean of 8 steps that write no checkpoint.
- `grpo` counts a step of GRPO with its rollouts, their decoding and their rewards, as the mean of 2 steps.
- `evaluation` counts each evaluation job with its loading and judges, divided by the images that it stores.

The recipe runs with its fit for one GPU of 24 GiB, on random photos, edits, subjects and videos. Its networks
have random weights and their real numbers of layers, but are narrow. The judges that read text are left out.
The trainings run without DeepSpeed. Nothing is compiled, whereas a real GPU fuses the operators inside the
layers of a training stage.

An operator is a call of ATen that computes something, so views and allocations do not count. The replay of a
CUDA graph counts as one. A wait is a host synchronisation. An operator of a backward pass belongs to the code
that ran its forward pass. These are counts of calls, and not timings. Only a run of all three parts writes
the results file.
"""

from __future__ import annotations

import argparse
import json
import math
import shutil
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import redirect_stdout
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np
import torch
import transformers
from PIL import Image, ImageOps
from tests.pretend_gpu_machine import JobCounts, pretend_gpu_machine, write_photos_inputs
from tests.unified_inputs import SIDE, name_sources, write_unified_inputs

import nextscale
import nextscale.jobs
from bench.harness import write_result
from nextscale.jobs.common.models.settings import SHIPPED_DECODER

PHOTOS, EDITS, SUBJECTS = 128, 88, 10
"""The amounts of data, which are enough for each family to get about its weight in the recipe's mixture."""
PIXELS = 128
TRAINING_STEPS, GRPO_STEPS = 10, 4
"""The lengths of the trainings. The first step loads the model and the last saves it, so neither counts."""
SHOWN_SOURCES = 30

EVALUATIONS = {
    "evaluation/rl/fixed_prompts": "data/*/*.png",
    "evaluation/rl/metrics": "data/*/*.png",
    "evaluation/rl/rewards": "data/*/*.png",
    "evaluation/pretrain_large/families": "data/*/*/generated.png",
}
"""The evaluation jobs, each with the pattern of the images that it has generated or reconstructed."""

PHASES = {
    "rewards": "reinforce/rewards.py",
    "decoding": "model/tokenizer/",
    "generation": "generation/generate.py",
    "update": "optimizers/engine.py",
}
"""The phases of a job. An operator belongs to the first phase whose file is on the call stack."""

_ROOT = str(Path(nextscale.jobs.__file__).parents[1])
_HELPERS = ("portable_ops.py", "autocast.py", "/tests/", "/bench/", "site-packages")
"""The files whose operators are attributed to their callers."""


class Source(NamedTuple):
    """The place that an operator comes from."""

    function: str
    phase: str
    in_layers: bool
    is_backward: bool = False


class Ledger:
    """The operators and waits of each source, by job and by the number of steps that the job has finished."""

    def __init__(self) -> None:
        self.jobs: Mapping[str, JobCounts] = {}
        self.operators = defaultdict[tuple[str, int], Counter[Source]](Counter)
        self.waits = defaultdict[tuple[str, int], Counter[Source]](Counter)
        self._nodes: dict[int, Source] = {}
        """The source of each node of autograd, by the node's sequence number."""
        self._next_node = torch._C._autograd._get_sequence_nr()

    def note(self, operators: int, waits: int) -> None:
        """Attribute a call of ATen to the code that is running, or to the forward pass of a gradient."""
        next_node = torch._C._autograd._get_sequence_nr()
        if not (operators or waits or next_node > self._next_node):
            return
        source = find_source(sys._getframe(1))
        if (node := torch._C._current_autograd_node()) is not None:
            accumulation = Source("accumulating gradients", source.phase, in_layers=False)
            source = self._nodes.get(node._sequence_nr(), accumulation)._replace(is_backward=True)
        self._nodes |= dict.fromkeys(range(self._next_node, next_node), source)
        self._next_node, job = next_node, next(reversed(list(self.jobs)))
        key = job, len(self.jobs[job].waits_by_step)
        self.operators[key][source] += operators
        self.waits[key][source] += waits

    def summarise(self, job: str, steps: Iterable[int], divisor: int) -> dict[str, Any]:
        """Add up the counts of some steps of a job in several ways, and divide each sum by `divisor`."""
        operators, waits = Counter[Source](), Counter[Source]()
        for step in steps:
            operators += self.operators[job, step]
            waits += self.waits[job, step]
        outside = Counter({source: count for source, count in operators.items() if not source.in_layers})

        def add_up(counts: Counter[Source], name: Callable[[Source], str]) -> dict[str, float]:
            sums = Counter[str]()
            for source, count in counts.items():
                sums[name(source)] += count
            return {key: round(total / divisor, 1) for key, total in sums.most_common(SHOWN_SOURCES)}

        def name_pass(source: Source) -> str:
            return "backward" if source.is_backward else "forward"

        return {
            "operators": round(operators.total() / divisor, 1),
            "waits": round(waits.total() / divisor, 2),
            "operators_outside_layers": round(outside.total() / divisor, 1),
            "operators_by_place": add_up(
                operators, lambda one: f"{'inside' if one.in_layers else 'outside'} layers, {name_pass(one)}"
            ),
            "operators_by_phase": add_up(operators, lambda one: one.phase),
            "outside_layers_by_file": add_up(outside, lambda one: one.function.partition(":")[0]),
            "outside_layers_by_function": add_up(outside, lambda one: f"{one.function}, {name_pass(one)}"),
            "waits_by_function": add_up(waits, lambda one: one.function),
        }


def find_source(frame: FrameType | None) -> Source:
    """Describe a call stack by its innermost function of nextscale, its phase, and whether a layer runs."""
    function, phases, in_layers = "", set[str](), False
    while frame:
        name, phase, is_layer = _describe_code(frame.f_code)
        function, in_layers, frame = function or name, in_layers or is_layer, frame.f_back
        phases.add(phase)
    return Source(function, next((one for one in PHASES if one in phases), "other"), in_layers)


@cache
def _describe_code(code: CodeType) -> tuple[str, str, bool]:
    """Return a function's name, its phase and whether it computes a layer. Foreign code has no name."""
    file = code.co_filename
    if not file.startswith(_ROOT) or any(helper in file for helper in _HELPERS):
        return "", "", False
    name = f"{'/'.join(Path(file).parts[-2:])}:{code.co_qualname.partition('.<locals>')[0]}"
    phase = next((phase for phase, part in PHASES.items() if part in file), "")
    return name, phase, code.co_qualname.partition(".")[0].endswith("Layer")


def _write_noise(path: Path, rng: np.random.Generator) -> Image.Image:
    path.parent.mkdir(exist_ok=True)
    noise = rng.integers(256, size=(SIDE // 4, SIDE // 4, 3), dtype=np.uint8)
    (image := Image.fromarray(noise).resize((SIDE, SIDE))).save(path)
    return image


def write_inputs(folder: Path) -> dict[str, Any]:
    """Write random data and narrow networks, and return the overrides that make the recipe use them."""
    tiny = write_unified_inputs(folder)
    write_photos_inputs(folder, PHOTOS, SIDE)
    for number, path in enumerate(sorted(folder.glob("photos/*/*.png"))):
        path.with_suffix(".txt").write_text(f"A {'very ' * (number % 5)}red flower, number {number}.")
    rng = np.random.default_rng(2)
    for number in range(EDITS):
        image = _write_noise(folder / f"edits/control/more-{number}.png", rng)
        ImageOps.invert(image).save(folder / f"edits/target/more-{number}.png")
        (folder / f"edits/target/more-{number}.txt").write_text("Invert the colours.")
    for number in range(2 * SUBJECTS):
        _write_noise(folder / f"subjects/toy-{number // 2}/{number}.png", rng)
    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "num_hidden_layers": 12, "num_attention_heads": 2}
    dino = transformers.Dinov2Model(transformers.Dinov2Config(**sizes, image_size=112, patch_size=14))
    dino.save_pretrained(folder / "dino")
    kept = ("curation.", "vlm", "tokenizer.autoencoder", "tokenizer.min_psnr", "tokens.min_psnr")
    return {key: value for key, value in tiny.items() if key.startswith(kept)} | {
        **name_sources(folder),
        "curation.t2i.main_subject": None,
        "tokenizer.pretrained": None,
        "tokenizer.small_decoder": SHIPPED_DECODER,
        "tokens.views.count": 2,
        "model.pretrained": None,
        "model.preset": "tiny",
        "model.sizes": {"hidden": 48, "layers": 4, "heads": 3, "kv_heads": 3, "intermediate": 64},
        "stages.pretrain_small.steps": TRAINING_STEPS,
        "stages.pretrain_large.steps": 2,
        "reinforcement.steps": GRPO_STEPS,
        "reinforcement.rewards.dinov2.encoder.model": str(folder / "dino"),
        "reinforcement.rewards.siglip": {"kind": "colours", "weight": 0},
        "family_evaluation.encoder": str(folder / "dino"),
        "metrics.encoder": str(folder / "dino"),
        "metrics.text_encoder": None,
    }


def build(folder: Path, name: str, start: str | None, selection: str) -> tuple[nextscale.Project, Ledger]:
    """Build assets on the pretend GPU in the home `folder/name`, which begins as a copy of home `start`."""
    overrides, ledger = json.loads((folder / "overrides.json").read_text()), Ledger()
    (folder / f"{name}.finished").unlink(missing_ok=True)
    shutil.rmtree(folder / name, ignore_errors=True)
    if start:
        shutil.copytree(folder / start, folder / name, symlinks=True)
    with (
        pretend_gpu_machine(watch=ledger.note) as ledger.jobs,
        # The shipped small decoder was not distilled from this random autoencoder.
        patch("nextscale.model.tokenizer.small_decoder_files._MAX_MISMATCH", math.inf),
        redirect_stdout(sys.stderr),
    ):
        project = nextscale.Project("unified-continue", folder / name, overrides, fit=PIXELS)
        project.build(selection).require_whole()
    (folder / f"{name}.finished").touch()
    return project, ledger


def prepare(folder: Path, name: str) -> None:
    """Build the home `packs`, or a home that a part leaves behind, unless an earlier run has finished it."""
    if (folder / f"{name}.finished").exists():
        return
    if name != "packs":
        PARTS[name](folder)
        return
    overrides = write_inputs(folder / "inputs")
    del overrides["curation.t2i.main_subject.encoder"]
    (folder / "overrides.json").write_text(json.dumps(overrides))
    build(folder, name, None, "packs/pretrain_small,packs/pretrain_large,tokenizer/decoder")


def count_training(folder: Path) -> dict[str, Any]:
    """Return the counts of one step of the first stage."""
    prepare(folder, "packs")
    _, ledger = build(folder, "training", "packs", "training/pretrain_large")
    return ledger.summarise("training/pretrain_small", range(1, TRAINING_STEPS - 1), TRAINING_STEPS - 2)


def count_grpo(folder: Path) -> dict[str, Any]:
    """Return the counts of one step of GRPO."""
    prepare(folder, "training")
    _, ledger = build(folder, "grpo", "training", "training/rl")
    return ledger.summarise("training/rl", range(1, GRPO_STEPS - 1), GRPO_STEPS - 2)


def count_evaluation(folder: Path) -> dict[str, Any]:
    """Return the counts per image of each evaluation job, and of all jobs together."""
    prepare(folder, "grpo")
    project, ledger = build(folder, "evaluation", "grpo", ",".join(EVALUATIONS))
    images = {job: len([*Path(project.folders(job)[0]).glob(files)]) for job, files in EVALUATIONS.items()}
    found = {job: {"images": count} | ledger.summarise(job, [0], count) for job, count in images.items()}
    totals = {
        name: round(sum(counts[job, 0].total() for job in images) / sum(images.values()), 2)
        for name, counts in (("operators", ledger.operators), ("waits", ledger.waits))
    }
    return {"images": sum(images.values())} | totals | found


PARTS = {"training": count_training, "grpo": count_grpo, "evaluation": count_evaluation}


def print_counts(counts: Mapping[str, Any], indent: str = "") -> None:
    """Print nested counts as an indented list."""
    for name, value in counts.items():
        if isinstance(value, Mapping):
            print(f"{indent}{name}")
            print_counts(value, indent + "  ")
        else:
            print(f"{indent}{value:>10,}  {name}", flush=True)


def main() -> None:
    """Count the parts that the command line names, or all parts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; default: all")
    parser.add_argument("--folder", type=Path, help="keep the data and the homes here, to reuse them")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - PARTS.keys():
        parser.error(f"unknown part {min(unknown)!r}; choose from {', '.join(PARTS)}")
    print(f"nextscale is in {_ROOT}")
    figures = {}
    with tempfile.TemporaryDirectory() as temporary:
        for name in arguments.parts or PARTS:
            figures[name] = PARTS[name]((arguments.folder or Path(temporary)).resolve())
            print_counts({name: figures[name]})
    if not arguments.parts:
        write_result("launches", figures, ["torch", "diffusers", "transformers"], "pretend-cuda")


if __name__ == "__main__":
    main()
