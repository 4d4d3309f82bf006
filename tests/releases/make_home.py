"""Make the very small project of a release that `test_homes.py` opens: `make record-release` runs this.

In `home`, the release runs `recipe.yaml` and generates an image. In `nextflow-home`, it trains the recipe
`nextflow` with a VLM's captions, after a purge and a correction. That home also has a queue, and a named
trial whose LoRA is exported with the rows of its chat markers. The archives of earlier releases keep the
formats that have not changed since, so a new archive needs only a home for each new format.

The project is stored as `<version>.tar.xz` beside this file. Never make an archive again with newer code.
"""

import json
import lzma
import os
import random
import re
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import zlib
from contextlib import closing
from fnmatch import fnmatch
from pathlib import Path

import torch
from old_homes import CORRECTED_TEXT, LORA_TRIAL, NEXTFLOW_COMMAND, PROMPT, SHIPPED_FILE, WEIGHTS
from PIL import Image, ImageDraw
from tests.jobs.common.vlm.server import VlmServer
from tests.nextflow_inputs import STAGES, write_nextflow_inputs
from tests.unified_inputs import as_options, name_sources
from transformers import Qwen2Config, Qwen2ForCausalLM

from nextscale import Project, __version__
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.infra.files import storage
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.pages.training.queue_entry import Hyperparameters, QueueEntry
from nextscale.pipelines.workspace.home import resume

HERE = Path(__file__).parent
COMMAND = str(Path(sys.executable).with_name("nextscale"))
PROJECT = Path("/var/tmp/project")
"""Homes store where they were made, so this is the same on every machine."""

COLOURS = ("red", "green", "blue", "orange")
MODIFIED = 1_700_000_000
"""Of all inputs, in whole seconds, which archives keep exactly."""

LARGE = (
    "*/history/runs/*-*.db",
    "./home/checkpoints/alignment/*/checkpoints",
    "./nextflow-home/checkpoints/[acp]*/*/checkpoints",
    "./nextflow-home/dagster/history",
    "./nextflow-home/*/pictures",
)
"""Left out to keep the archive small: most of the history of runs, previews, and some checkpoints."""
MAX_BYTES = 5_000_000


def write_inputs() -> None:
    """Write 24 captioned images, one of them too small, and a language model of 32 channels."""
    rng = random.Random(0)
    (PROJECT / "images").mkdir(parents=True)
    for number in range(24):
        image = Image.new("RGB", (32, 32), tuple(rng.randrange(160, 256) for _ in range(3)))
        left, top, colour = rng.randrange(16), rng.randrange(16), COLOURS[number % 4]
        draw, shape = ImageDraw.Draw(image), "circle" if number % 3 else "square"
        (draw.ellipse if shape == "circle" else draw.rectangle)((left, top, left + 14, top + 14), colour)
        (image.resize((8, 8)) if number == 23 else image).save(PROJECT / f"images/{number:02d}.png")
        (PROJECT / f"images/{number:02d}.txt").write_text(f"a {colour} {shape}, number {number}")
    torch.manual_seed(0)
    sizes = {"hidden_size": 32, "intermediate_size": 32, "num_attention_heads": 1, "num_key_value_heads": 1}
    config = Qwen2Config(vocab_size=1088, num_hidden_layers=1, tie_word_embeddings=True, **sizes)
    Qwen2ForCausalLM(config).save_pretrained(PROJECT / "qwen")
    shutil.copy(HERE / "recipe.yaml", PROJECT)


def fix_modification_times(folder: Path) -> None:
    for path in folder.rglob("*"):
        os.utime(path, (MODIFIED, MODIFIED))


def call(*arguments: str) -> None:
    subprocess.run([COMMAND, *arguments], cwd=PROJECT, check=True)


def make_nextflow_home(vlm: VlmServer) -> None:
    """Leave a home of `nextflow` with cached VLM answers, a takedown, a correction, a trial and a queue."""
    home, data = "--home=nextflow-home", PROJECT / "nextflow"
    overrides = write_nextflow_inputs(data) | name_sources(data, "t2i", "edit", "video")
    overrides |= {
        "vlm": {
            "kind": "openai",
            "base_url": vlm.url,
            "model": vlm.model,
            "api_key": None,
            "test_sight": False,
        }
    }
    overrides |= {f"stages.{stage}.steps": 2 for stage in STAGES}
    for unused in ("subjects", "texts", "dialogues"):
        shutil.rmtree(data / unused)
    arguments = [one.replace(str(PROJECT), ".") for one in as_options(overrides)]
    arguments = [home, "--recipe=nextflow", *arguments]
    (PROJECT / NEXTFLOW_COMMAND).write_text(json.dumps(arguments, indent=1))
    fix_modification_times(data)

    call("run", *arguments, "--select=t2i/captioned,video/interleaved")
    call("forget", "nextflow/videos/2.mp4", "--purge", "--yes", home)
    project = Project(home=PROJECT / "nextflow-home")
    project.correct([{"record": "roses/0.png", "text": CORRECTED_TEXT}])
    call("run", home, "--name=first")
    call("run", home, "--experiment", "--name=trial", "--select=training/sft", *LORA_TRIAL)
    call("export", "--lora", "--model=trial", "-o", "trial-lora", home)
    call("generate", "roses", "--model=trial-lora", "-o", "trial-lora.png", home)
    for name in ("first", "trial"):
        call("generate", "roses", f"--model={name}", "-o", f"{name}.png", home)

    queue = LaunchQueue(project.home, start=None, is_busy=lambda: True)
    recipe, given = recipe_id(resume(project.home).recipe), Hyperparameters(steps=3)
    train = QueueEntry(action="train", target="sft", recipe=recipe, given=given, evaluates=False)
    queue.submit([train, QueueEntry(action="evaluate", target="first, trial")])


def main() -> None:
    write_inputs()
    fix_modification_times(PROJECT)
    call("run", "--recipe", "recipe.yaml", "--home", "home")
    call("generate", PROMPT, "--n", "1", "-o", "generated.png", "--home", "home")
    with VlmServer(lambda seen: f"A flower with {zlib.crc32(b''.join(seen.pictures)) % 1000} petals.") as vlm:
        make_nextflow_home(vlm)
    remove_previews_from_history()
    store(HERE / f"{__version__}.tar.xz")
    shutil.rmtree(PROJECT)


def remove_previews_from_history() -> None:
    """Empty the images in Dagster's events, which would take more space than all outputs together."""
    for file in PROJECT.glob("*/dagster/history/runs/index.db"):
        with closing(sqlite3.connect(file, isolation_level=None)) as database:
            database.create_function(
                "shrink", 1, lambda text: text and re.sub(r";base64,[\w+/=]+", ";base64,", text)
            )
            database.executescript(
                "update event_logs set event = shrink(event);"
                "update asset_keys set last_materialization = shrink(last_materialization);"
                "vacuum; pragma wal_checkpoint(truncate)"
            )


def store(file: Path) -> None:
    """Write the archive. A copy of a shipped model's file is stored as an empty member with its name."""
    shipped = {storage.sha256(str(one)): one for one in sorted(WEIGHTS.rglob("*.safetensors"), reverse=True)}

    def shrink(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if member.isreg() and (checksum := storage.sha256(str(PROJECT / member.name))) in shipped:
            member.size = 0
            member.pax_headers = {SHIPPED_FILE: f"{checksum} {shipped[checksum].relative_to(WEIGHTS)}"}
        return None if any(fnmatch(member.name, pattern) for pattern in LARGE) else member

    with tarfile.open(file, "x:xz", preset=9 | lzma.PRESET_EXTREME) as archive:
        archive.add(PROJECT, ".", filter=shrink)
    if (size := file.stat().st_size) > MAX_BYTES:
        file.unlink()
        sys.exit(f"The archive has {size:,} bytes, but only {MAX_BYTES:,} are allowed. See {PROJECT}.")


if __name__ == "__main__":
    main()
