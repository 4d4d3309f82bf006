"""Write folders of web pages, and read them as curation does."""

import io
import random

import numpy as np
from PIL import Image

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_pages
from nextscale.jobs.ingest.sources.settings import PageFolderSource


def make_image(seed, size=(96, 96), kind="PNG"):
    cells = np.random.default_rng(seed).integers(0, 256, (8, 8, 3), np.uint8)
    buffer = io.BytesIO()
    Image.fromarray(cells).resize(size, Image.Resampling.NEAREST).save(buffer, kind)
    return buffer.getvalue()


def make_text(seed, words=30):
    rng = random.Random(seed)
    return " ".join("".join(rng.choices("aeioulmnrst", k=5)) for _ in range(words)) + "."


def write_files(folder, files):
    """Write texts, bytes, and an image for each integer, which is its seed."""
    for name, content in files.items():
        data = make_image(content) if isinstance(content, int) else content
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data.encode() if isinstance(data, str) else data)
    return folder


def read_folder(folder, **settings):
    source = PageFolderSource(uri=str(folder), **settings)
    return [page for shard in list_shards("web", source) for page in read_pages(source, shard, 1 << 20)]


def format_page(page):
    """Return a page's text with `[name]` for each image, or `[problem]` if it is not loaded."""
    text = page.text
    for slot in reversed(page.slots):
        text = f"{text[: slot.offset]}[{slot.problem or slot.name}]{text[slot.offset :]}"
    return page.reason or text
