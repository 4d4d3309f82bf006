"""Make the very small project of a release that `test_homes.py` opens: `make record-release` runs this.

The release runs `recipe.yaml`, generates an image, and exports its model if it can. Since 0.2.0, it also
trains a LoRA on that export as a pinned hub model, and fits `folder` to the images, each in its own home.
Since 0.3.0, it also runs `photos` with a tiny autoencoder, in a home that has forgotten one image.
Since 0.4.0, it also trains with passes on a table, labels that model, and leaves a sweep in the home's queue.
Since 0.5.0, it also runs `unified` on four families, with splits and corrections.
Since 0.6.0, it also trains on web pages, and continues that model after corrections, a purge and new files.
The project is stored as `<version>.tar.xz` beside this file. Never make an archive again with newer code.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable
from fnmatch import fnmatch
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch
from autoencoders import save_autoencoder
from fastapi.testclient import TestClient
from old_homes import (
    CORRECTED_TEXT,
    CORRECTIONS,
    FITTED,
    FORGOTTEN_PHOTO,
    HUB_NAME,
    PASSES,
    PHOTOS,
    PROMPT,
    QUEUED,
    TUNED,
    UNIFIED_COMMAND,
    WEB,
)
from PIL import Image, ImageDraw
from stand_in_hub import stand_in_hub
from tests.jobs.web_pages import make_text, write_files
from tests.unified_inputs import as_options, name_sources, shrink_captioned_steps, write_unified_inputs
from transformers import Qwen2Config, Qwen2ForCausalLM

from nextscale import Project, __version__
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.workspace.home import resume

HERE = Path(__file__).parent
COMMAND = str(Path(sys.executable).with_name("nextscale"))
PROJECT = Path("/var/tmp/project")
"""Homes store where they were made, so this is the same on every machine."""

COLOURS = ("red", "green", "blue", "orange")
MODIFIED = 1_700_000_000
"""Of all inputs, in whole seconds, which archives keep exactly."""

LARGE = ("*/checkpoints/tokenizer/*/checkpoints", "*/history/runs/*-*.db")
"""Left out to keep the archives small: the tokenizers' optimizer states, and the logs of single runs."""


def write_inputs(vocabulary: int) -> None:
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
    config = Qwen2Config(vocab_size=vocabulary, num_hidden_layers=1, tie_word_embeddings=True, **sizes)
    Qwen2ForCausalLM(config).save_pretrained(PROJECT / "qwen")
    shutil.copy(HERE / "recipe.yaml", PROJECT)


def write_photos() -> None:
    """Write 16 images without captions in two folders, and an autoencoder with random weights."""
    rng = random.Random(0)
    for number in range(16):
        path = PROJECT / "photos" / ("roses" if number % 2 else "tulips") / f"{number:02d}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.frombytes("RGB", (20, 16), rng.randbytes(20 * 16 * 3)).resize((80, 64)).save(path)
    save_autoencoder(PROJECT / "autoencoder")


def write_table() -> None:
    """Write the photos into a Parquet table, with their folder as their caption."""
    paths = sorted((PROJECT / "photos").rglob("*.png"))
    columns = {"jpg": [one.read_bytes() for one in paths], "text": [one.parent.name for one in paths]}
    (PROJECT / "table").mkdir()
    pq.write_table(pa.table(columns), PROJECT / "table/photos.parquet")


def write_unified() -> list[str]:
    """Write the data of `unified`, with its photos in three splits, and return the arguments of its run."""
    folder = PROJECT / "unified"
    overrides = write_unified_inputs(folder) | shrink_captioned_steps(folder) | name_sources(folder)
    for path in sorted((folder / "photos").rglob("*.png")):
        split = {8: "val", 9: "val", 10: "test", 11: "test"}.get(int(path.stem), "train")
        os.renames(path, folder / "photos" / split / path.parent.name / path.name)
    rows = [f"{record},{action},{text}\n" for record, (action, text) in CORRECTIONS.items()]
    (folder / "corrections.csv").write_text("".join(["record,action,text\n", *rows]))
    options = [one.replace(str(PROJECT), ".") for one in as_options(overrides)]
    arguments = ["--home=unified-home", "--recipe=unified", *options]
    (PROJECT / UNIFIED_COMMAND).write_text(json.dumps(arguments, indent=1))
    return arguments


def queue_sweep(home: str) -> None:
    """Launch a sweep from the web UI, while its queue starts nothing."""
    with pytest.MonkeyPatch.context() as patch, resume(home).open_instance() as instance:
        patch.setattr(LaunchQueue, "advance", lambda _: None)
        with open_site(home, instance) as site:
            TestClient(create_app(site)).post("/training/launch", data=QUEUED).raise_for_status()


def fix_modification_times(folder: Path = PROJECT) -> None:
    for path in folder.rglob("*"):
        if path.stat().st_mtime != MODIFIED:  # Setting it again would change the file's ctime.
            os.utime(path, (MODIFIED, MODIFIED))


def write_pages_and_photos(numbers: range) -> None:
    """Write a photo, and a page with two texts and two images, for each number."""
    for n in numbers:
        page = f"{make_text(n, 12)}\n\n![]({n}a.png)\n\n{make_text(100 + n, 12)}\n\n![]({n}b.png)\n"
        write_files(PROJECT / "web/pages", {f"{n}.md": page, f"{n}a.png": n, f"{n}b.png": 100 + n})
        write_files(PROJECT / "web/photos", {f"roses/{n}.png": 200 + n})
    fix_modification_times(PROJECT / "web")


def make_web_home(call: Callable[..., None]) -> None:
    """Train on pages and photos, change the data in every way, and continue the model."""
    home = WEB[0]
    write_pages_and_photos(range(10))
    call("run", *WEB, "--name=before")
    project = Project(home=PROJECT / "web-home")
    project.correct([{"record": "0.md#piece=1", "action": "reject"}], "web")
    project.correct([{"record": "1.md#piece=1", "segment": 1, "text": CORRECTED_TEXT}], "web")
    project.correct([{"record": "roses/0.png", "text": "a corrected rose"}])
    call("forget", "web/pages/2a.png", "--purge", "--yes", home)
    write_pages_and_photos(range(10, 12))
    call("continue", "--steps=2", home)
    call("run", home)
    call("generate", "roses photo", "-o", "web.png", home)
    project = Project(home=PROJECT / "web-home")
    project.correct([{"record": "roses/1.png", "action": "reject"}], apply=False)
    project.undo()  # The home keeps this action, so that it can be redone.


def main(version: str = __version__, nextscale: str = COMMAND) -> None:
    # Only 0.1.0 could generate with a language model that has far more ids than its text tokenizer.
    write_inputs(2176 if version == "0.1.0" else 1088)
    has_photos = not version.startswith(("0.1.", "0.2."))
    if has_photos:
        write_photos()
    if has_passes := has_photos and not version.startswith("0.3."):
        write_table()
    unified = write_unified() if has_passes and not version.startswith("0.4.") else None
    fix_modification_times()

    def call(*arguments: str) -> None:
        subprocess.run([nextscale, *arguments], cwd=PROJECT, check=True)

    call("run", "--recipe", "recipe.yaml", "--home", "home")
    call("generate", PROMPT, "--n", "1", "-o", "generated.png", "--home", "home")
    if version != "0.1.0":
        call("export", "-o", "exported", "--home", "home")
    if not version.startswith("0.1."):
        with (
            TemporaryDirectory() as cache,
            pytest.MonkeyPatch.context() as patch,
            stand_in_hub(patch, cache) as hub,
        ):
            patch.setenv("XDG_CACHE_HOME", cache)
            hub.push(HUB_NAME, PROJECT / "exported")
            call("run", *TUNED)
            call("export", "--lora", "-o", "lora", "--home", "tuned")
            call("generate", PROMPT, "--model", "lora", "-o", "lora.png")
        call("run", *FITTED)
    if has_photos:
        call("run", *PHOTOS, "--select=t2i/captioned")
        call("forget", FORGOTTEN_PHOTO, "--yes", "--home=photos-home")
        call("run", *PHOTOS)
        call("generate", "roses photo", "-o", "photo.png", "--home=photos-home")
        call("export", "-o", "photos-exported", "--home=photos-home")
    if has_passes:
        call("run", *PASSES)
        call("label", "first", "--pin", "--home=passes-home")
        call("generate", "roses", "-o", "passes.png", "--home=passes-home")
        call("export", "-o", "passes-exported", "--home=passes-home")
        queue_sweep(str(PROJECT / "passes-home"))
    if unified:
        call("run", *unified, "--select=t2i/captioned")
        call("correct", "unified/corrections.csv", "--apply", "--home=unified-home")
        call("run", *unified)
        call("generate", "roses photo", "-o", "unified.png", "--home=unified-home")
        call("export", "-o", "unified-exported", "--home=unified-home")
    if unified and not version.startswith("0.5."):
        make_web_home(call)
    store(version)


def store(version: str) -> None:
    def if_needed(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        return None if any(fnmatch(member.name, pattern) for pattern in LARGE) else member

    with tarfile.open(HERE / f"{version}.tar.xz", "w:xz") as archive:
        archive.add(PROJECT, ".", filter=if_needed)
    shutil.rmtree(PROJECT)


if __name__ == "__main__":
    main(*sys.argv[1:])
