"""Small homes of photos whose bytes can be searched for, for the tests of `clean` and of purges."""

import io
import os
import shutil
from functools import cache

import numpy as np
from PIL import Image
from tests.pipelines.test_image_sharing import succeed
from tests.unified_inputs import as_options

CAPTIONED = ("--select", "t2i/captioned")
TRAINING = {"evaluation.stages": []} | {
    f"stages.finetune.{key}": value
    for key, value in {"steps": 1, "workers": 1, "packs_per_step": 1, "warmup_steps": 1}.items()
}


@cache
def make_photo(number):
    """Return a JPEG with 40 kB of noise after its end."""
    rng, file = np.random.default_rng(number), io.BytesIO()
    Image.fromarray(rng.integers(0, 255, (6, 6, 3), np.uint8)).resize((96, 96)).save(file, "JPEG")
    return file.getvalue() + rng.bytes(40_000)


def write_photos(home, numbers):
    (folder := home.parent / "photos").mkdir(exist_ok=True)
    for number in numbers:
        (folder / f"{number:02}.jpg").write_bytes(make_photo(number))
        (folder / f"{number:02}.txt").write_text(f"a kite with {number} ribbons")


def delete_photos(home, numbers):
    for path in (one for number in numbers for one in home.parent.glob(f"photos/{number:02}.*")):
        path.unlink()


def touch_photos(home):
    for path in home.parent.glob("photos/*"):
        os.utime(path, (1_700_000_000, 1_700_000_000))


def unplug(home):
    (home.parent / "photos").rename(home.parent / "unplugged")


def begin(root, count, *arguments, **settings):
    """Write some photos below `root`, run `finetune` on them in shards of four, and return the home."""
    write_photos(home := root / "home", range(count))
    source = {"kind": "folder", "uri": "photos", "shard_records": 4}
    options = as_options({"replay": None, "sources.t2i": source, "share_images": "always"} | settings)
    succeed(home, "run", "--recipe", "finetune", *options, *(arguments or CAPTIONED))
    return home


def update(home):
    succeed(home, "run", *CAPTIONED)


def save(home):
    """Save a home with its photos, and return a function that puts both back and returns the home.

    A copy in another folder would fall back on the original photos when its own are unplugged.
    """
    saved = shutil.copytree(home.parent, home.parent.with_name(f"{home.parent.name}-saved"))

    def restore():
        shutil.rmtree(home.parent)
        return shutil.copytree(saved, home.parent) / "home"

    return restore


def list_held(home):
    """Return the numbers of the photos whose bytes are in any file of a home."""
    data = b"".join(path.read_bytes() for path in home.rglob("*") if path.is_file())
    return [number for number in range(40) if make_photo(number)[-200:] in data]


def without(numbers, *others):
    return [one for one in numbers if one not in others]
