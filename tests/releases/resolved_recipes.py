"""The recipes that a release resolves for combinations of shipped recipe, settings, fit, hardware and home.

A case is a list of commands that run in one home. The record has the recipe of the last command, the files
that the earlier commands left in the home's `recipes/`, and those files after the last command. Run this file
at a release to record them. Never write an existing record again with newer code.
"""

import json
import lzma
import os
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import torch
from PIL import Image
from tests.published import replace_local_folder
from tests.unfitted import begin

from nextscale import __version__
from nextscale.assets.home.history.recipes import archive, recipe_bytes
from nextscale.infra.launching import cluster_survey
from nextscale.infra.preflight import Cluster, Node
from nextscale.model import hub
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

FOLDER = "<folder>"
"""What the record has in place of the path of the working directory."""


@dataclass(frozen=True)
class Command:
    recipe: str | None
    settings: tuple[str, ...]
    fit: str | None = None
    gpu: int = 0
    """The number of GPUs of the machine, and of the cluster."""
    offline: bool = False
    unfitted: bool = False
    """Whether the recipe is stored without a fit, as releases before 0.2.0 did."""


def run(recipe, *settings, images="few", **options):
    source = [f"sources.t2i.uri={images}"] if recipe and images else []
    return Command(recipe, (*source, *settings), **options)


EDITS, VIDEOS, FLOWERS = "sources.edit.uri=edits", "sources.video.uri=videos", "model.pretrained=flowers-v2"
EDITED = "sources.edit={kind: scene_edits, count: 40}"
MANY, CLUSTER = "expected.t2i.count=20000", "launcher=ray_jobs"
CASES = {
    "photos": [run("photos")],
    "photos, many": [run("photos", MANY)],
    "photos, gpu": [run("photos", gpu=True)],
    "photos, gpu, small images": [run("photos", images="small", gpu=True)],
    "photos, 256": [run("photos", fit="256")],
    "photos, off": [run("photos", fit="off")],
    "photos, cluster": [run("photos", CLUSTER)],
    "photos, steps": [run("photos", "stages.pretrain.steps=77")],
    "photos, the file's steps": [run("photos", "stages.pretrain.steps=3000")],
    "photos, epochs": [run("photos", "stages.pretrain.epochs=2")],
    "photos, no crops": [run("photos", "curation.t2i.main_subject=null")],
    "photos, the same cell": [run("photos", "levels.photo.cell=8")],
    "photos, schedule": [run("photos", "levels.photo.schedule=[1, 2, 4]")],
    "photos, gpu, preset": [run("photos", "model.preset=small", gpu=True)],
    "photos, language model": [run("photos", "model.pretrained=we/llama")],
    "photos, edits": [run("photos", EDITS)],
    "photos, renamed": [run("photos", "name=mine")],
    "photos, by path": [run(str(SHIPPED / "photos.yaml"))],
    "photos, then steps": [run("photos"), run(None, "stages.pretrain.steps=77")],
    "photos, then a gpu": [run("photos"), run("photos", gpu=True)],
    "photos, then refitted": [run("photos"), run(None, fit="auto", gpu=True)],
    "photos, steps, then without": [run("photos", "stages.pretrain.steps=77"), run("photos")],
    "photos, steps, then refitted": [run("photos", "stages.pretrain.steps=77"), run(None, fit="256")],
    "photos, demo, photos": [run("photos"), run("demo", images=None), run("photos", gpu=True)],
    "photos, unfitted, again": [run("photos", unfitted=True), run("photos")],
    "photos, unfitted, refitted": [run("photos", unfitted=True), run(None, fit="auto")],
    "folder": [run("folder")],
    "folder, small images": [run("folder", images="small")],
    "folder, gpu": [run("folder", gpu=True)],
    "folder, gpu, many": [run("folder", MANY, gpu=True)],
    "folder, 128": [run("folder", fit="128")],
    "folder, off": [run("folder", fit="off")],
    "folder, offline": [run("folder", offline=True)],
    "folder, cluster": [run("folder", CLUSTER)],
    "folder, tokenizer preset": [run("folder", "tokenizer.preset=nextflow")],
    "folder, pretrained tokenizer": [run("folder", "tokenizer={pretrained: builtin}")],
    "folder, scales": [run("folder", "levels.256.scales=10")],
    "folder, no padding": [run("folder", "levels.256.pad=false")],
    "folder, decoder": [run("folder", "tokenizer.decoder.steps=40")],
    "folder, preset": [run("folder", "model.preset=small")],
    "folder, language model": [run("folder", "model.pretrained=we/llama")],
    "folder, workers": [run("folder", "stages.pretrain_256.workers=2")],
    "folder, the same workers": [run("folder", "stages.pretrain_256.workers=1")],
    "folder, less held out": [run("folder", "stages.pretrain_256.packing.held_out=0.01")],
    "folder, more held out": [run("folder", "stages.pretrain_256.packing.held_out=0.2")],
    "folder, embedding": [run("folder", "curation.t2i.embedding={}")],
    "folder, then decoder": [run("folder"), run(None, "tokenizer.decoder.steps=600")],
    "folder, then 32": [run("folder"), run(None, fit="32")],
    "folder, then off": [run("folder"), run(None, fit="off")],
    "folder, preset, then without": [run("folder"), run("folder", "model.preset=small"), run("folder")],
    "folder, unfitted, again": [run("folder", unfitted=True), run("folder")],
    "finetune": [run("finetune")],
    "finetune, flowers": [run("finetune", FLOWERS)],
    "finetune, flowers, lora": [run("finetune", FLOWERS, "stages.finetune.lora={rank: 4}")],
    "finetune, flowers, replay": [run("finetune", FLOWERS, "replay.images=64")],
    "finetune, flowers, the same replay": [run("finetune", FLOWERS, "replay.images=512")],
    "finetune, edits too": [run("finetune", EDITS)],
    "finetune, only edits": [run("finetune", EDITS, images=None)],
    "finetune, only videos": [run("finetune", "sources.t2i=null", VIDEOS, images=None)],
    "finetune, then flowers": [run("finetune"), run(None, FLOWERS)],
    "finetune, flowers, then lora": [run("finetune", FLOWERS), run(None, "stages.finetune.lora={rank: 4}")],
    "finetune, then edits": [run("finetune"), run(None, EDITS)],
    "finetune, unfitted, again": [run("finetune", unfitted=True), run("finetune")],
    "demo": [run("demo", images=None)],
    "demo, then a rate": [run("demo", images=None), run(None, "stages.sft.learning_rate=1e-4")],
    "one-gpu, edits": [run("one-gpu", EDITS, gpu=True)],
    "one-node": [run("one-node", images=None, gpu=True)],
    "paper-7b": [run("paper-7b", images=None, gpu=True)],
    "unified": [run("unified")],
    "unified, many": [run("unified", MANY)],
    "unified, edits too": [run("unified", EDITED)],
    "unified, only edits": [run("unified", EDITED, images=None)],
    "unified, gpu": [run("unified", gpu=True)],
    "unified, 256": [run("unified", fit="256")],
    "unified, off": [run("unified", fit="off")],
    "unified, workers": [run("unified", "stages.pretrain_large.workers=1")],
    "unified, cluster": [run("unified", CLUSTER)],
    "unified, cluster, 256": [run("unified", CLUSTER, fit="256")],
    "unified, cluster, cuda": [run("unified", CLUSTER, "device=cuda")],
    "unified, then steps": [run("unified"), run(None, "stages.pretrain_large.steps=77")],
    "unified, then a gpu": [run("unified"), run("unified", gpu=True)],
    "unified, then a cluster": [run("unified"), run(None, CLUSTER)],
    "unified, gpu, then edits": [run("unified", gpu=True), run(None, EDITED, gpu=True)],
}


def record(release):
    return Path(__file__).with_name(f"recipes-{release}.json.xz")


@cache
def read_record(release):
    return json.loads(lzma.decompress(record(release).read_bytes()))


def read_case(release, name, folder):
    return json.loads(json.dumps(read_record(release)[name]).replace(FOLDER, str(folder)))


def write_images(folder):
    for name, side in (("few", 400), ("small", 28)):
        (folder / name).mkdir()
        Image.new("RGB", (side, side)).save(folder / name / "0.png")
        (folder / name / "0.txt").write_text("a bear")


@contextmanager
def machine(command):
    """Two cores, the command's GPUs and hub, and homes that record their recipes without Dagster."""

    def local_folder(name, weights=True):
        if command.offline or name.startswith("we/"):
            raise hub.UnreachableError("offline", "Connect")

    report = {"address": "head", "version": "", "time": 0, "free_bytes": {}, "storage_error": ""}
    head = Node(**report, gpus=int(command.gpu), cores=2, is_head=True)
    cluster = Cluster(nodes=[head], gpus=head.gpus, cpus=head.cores)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch.cuda, "is_available", lambda: bool(command.gpu))
        patch.setattr(torch.cuda, "device_count", lambda: int(command.gpu))
        patch.setattr(cluster_survey, "survey_job_server", lambda *_: cluster)
        patch.setattr(os, "sched_getaffinity", lambda _: {0, 1}, raising=False)
        replace_local_folder(patch, local_folder)
        patch.setattr(Workspace, "remember_outputs", lambda self: None)
        yield


def execute(command, home):
    """Store a command's recipe in a home as a run does, and return the recipe as YAML."""
    with machine(command):
        if command.unfitted:
            workspace = begin(str(home), command.recipe, list(command.settings))
        else:
            workspace = draft_with_fit(str(home), command.recipe, command.settings, command.fit)
            workspace.keep_recipe()
    archive(workspace.home, workspace.recipe)
    return recipe_bytes(workspace.recipe).decode()


def read_files(home):
    return {str(one.relative_to(home)): one.read_text() for one in sorted(home.rglob("*")) if one.is_file()}


def main():
    os.environ["ONEDNN_MAX_CPU_ISA"] = "AVX512_CORE"  # As in the tests, a fit must not choose bf16.
    found = {}
    with TemporaryDirectory() as temporary:
        os.chdir(folder := Path(temporary).resolve())
        write_images(folder)
        for number, (name, (*earlier, last)) in enumerate(CASES.items()):
            home = folder / f"home-{number}"
            for command in earlier:
                execute(command, home)
            before, recipe = read_files(home), execute(last, home)
            found[name] = {"home": home.name, "before": before, "recipe": recipe, "after": read_files(home)}
    with record(__version__).open("xb") as file:
        file.write(lzma.compress(json.dumps(found, indent=1).replace(str(folder), FOLDER).encode()))


if __name__ == "__main__":
    main()
