"""Images for an EditCanvas benchmark, and a model that writes its instructions."""

import io

import numpy as np
from PIL import Image
from tests.jobs.benchmarks import official_files

MARKUP = "<script>alert(1)</script> {goal} |"


def photo(seed, size=(48, 32)):
    return Image.fromarray(np.random.default_rng(seed).integers(0, 256, (*size[::-1], 3), np.uint8))


def benchmark(folder, server, photos, **make):
    """The recipe's section, with so many usable images."""
    (folder / "images").mkdir(exist_ok=True)
    for seed in range(photos):
        photo(seed).save(folder / f"images/{seed}.png")
    clone, model = official_files.write("prism", folder)["repository"], server.settings().model_dump()
    make = {"images": str(folder / "images"), "vlm": model, "min_side": 32} | make
    return {
        "kind": "editcanvas",
        "repository": clone,
        "subject_repository": clone,
        "scorer": model,
        "make": make,
    }


def writer(seen):
    if seen.answer == "Contents":
        return {"text": True, "person": True}
    return f"Use {Image.open(io.BytesIO(seen.pictures[0])).getpixel((0, 0))} {MARKUP}"
