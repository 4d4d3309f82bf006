"""Make the very small project of a release that `test_homes.py` opens: `make record-release` runs this.

In `home`, the release runs `recipe.yaml` and generates an image. In `shared-home`, it trains on photos and
pages with two workers, while the data changes and the home is cleaned. The archives of earlier releases keep
the formats that have not changed since, so a new archive needs only a home for each new format.

The project is stored as `<version>.tar.xz` beside this file. Never make an archive again with newer code.
"""

import lzma
import os
import random
import re
import shutil
import sqlite3
import subprocess
import sys
import tarfile
from contextlib import closing
from fnmatch import fnmatch
from pathlib import Path

import torch
from autoencoders import save_autoencoder
from old_homes import CORRECTED_TEXT, PROMPT, SHARED, SHIPPED_FILE, WEIGHTS
from PIL import Image, ImageDraw
from tests.jobs.web_pages import make_image, make_text, write_files
from transformers import Qwen2Config, Qwen2ForCausalLM

from nextscale import Project, __version__
from nextscale.infra.files import storage

HERE = Path(__file__).parent
COMMAND = str(Path(sys.executable).with_name("nextscale"))
PROJECT = Path("/var/tmp/project")
"""Homes store where they were made, so this is the same on every machine."""

COLOURS = ("red", "green", "blue", "orange")
MODIFIED = 1_700_000_000
"""Of all inputs, in whole seconds, which archives keep exactly."""

LARGE = ("*/history/runs/*-*.db", "./home/checkpoints/alignment/*/checkpoints")
"""Left out to keep the archive small: the logs of single runs, and one checkpoint."""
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


def fix_modification_times(folder: Path, seconds: int = MODIFIED) -> None:
    for path in folder.rglob("*"):
        if path.stat().st_mtime != seconds:  # Setting it again would change the file's ctime.
            os.utime(path, (seconds, seconds))


def call(*arguments: str) -> None:
    subprocess.run([COMMAND, *arguments], cwd=PROJECT, check=True)


def write_photos(numbers: range) -> None:
    for n in numbers:
        write_files(
            PROJECT / "shared/photos", {f"{n:02}.png": make_image(200 + n), f"{n:02}.txt": f"rose {n}"}
        )


def make_shared_home() -> None:
    """Leave a home with every state of shared images that updates and `clean` can produce."""
    home, data, photos = SHARED[0], PROJECT / "shared", PROJECT / "shared/photos"

    def update(*arguments: str, modified: int = MODIFIED) -> None:
        fix_modification_times(data, modified)
        call("run", *arguments)
        call("clean", "--yes", home)

    save_autoencoder(PROJECT / "autoencoder")
    write_photos(range(16))
    for n in range(4):
        page = f"{make_text(n, 12)}\n\n![]({n}a.png)\n\n{make_text(100 + n, 12)}\n\n![]({n}b.png)\n"
        write_files(data / "pages", {f"{n}.md": page, f"{n}a.png": n, f"{n}b.png": 100 + n})
    update(*SHARED, "--select=t2i/captioned,web/interleaved")
    call("forget", "shared/pages/2a.png", "--purge", "--yes", home)
    call("run", home, "--select=t2i/captioned,web/interleaved")
    Project(home=PROJECT / "shared-home").correct(
        [{"record": "1.md#piece=1", "segment": 1, "text": CORRECTED_TEXT}], "web"
    )

    # One tar keeps an unused photo, and another is rewritten without three of its four photos.
    for path in (one for n in (3, 5, 6, 7) for one in photos.glob(f"{n:02}.*")):
        path.unlink()
    update(home, "--name=first")
    Project(home=PROJECT / "shared-home").adopt("first", keep_settings=True)
    call("generate", "rose", "-o", "shared.png", home)
    call("export", "-o", "shared-exported", home)

    # New file dates, and then a new caption and new photos, make the model stale.
    update(home, "--select=t2i/captioned", modified=MODIFIED + 1)
    (photos / "02.txt").write_text("a rose in the rain")
    write_photos(range(20, 28))
    update(home, "--select=t2i/captioned", modified=MODIFIED + 1)


def main() -> None:
    write_inputs()
    fix_modification_times(PROJECT)
    call("run", "--recipe", "recipe.yaml", "--home", "home")
    call("generate", PROMPT, "--n", "1", "-o", "generated.png", "--home", "home")
    make_shared_home()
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
