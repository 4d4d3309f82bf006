"""Score the decisions on web pages and their images, and time curation at two sizes.

`DATA/reported/` has a folder for each of four manuals, on which no threshold was chosen:

- `gimp` and `wireshark` (HTML): `help/en` of Debian's gimp-help-en 2.10.34, and `wsug_html_chunked` of
  wireshark-doc 4.0.17;
- `dtdocs` and `howtocook` (Markdown): `content` of darktable-org/dtdocs at ab0aefdd, and `dishes` of
  Anduin2017/HowToCook at cbeb5367.

Up to `PAGES` pages with images are taken from each. `page_images.txt` labels a sample of their images.
Logos and copies of pages are planted, because these manuals have few. `DATA/tuning/` may hold any sites.
"""

from __future__ import annotations

import hashlib
import os
import random
import re
import shutil
import time
from collections import defaultdict
from collections.abc import Iterator
from itertools import islice, product
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image, ImageDraw, ImageFont

from bench.scorecard.scoring import Setup, count_decisions, read_catalogue, run_curation
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.curate.originals import plan_units
from nextscale.jobs.curate.web.decisions import decide
from nextscale.jobs.curate.web.documents import build_documents, list_piece_rows, plan_pieces
from nextscale.jobs.curate.web.images import list_kept
from nextscale.jobs.curate.web.score import SCHEMA, measure_page
from nextscale.jobs.curate.web.settings import CURATION, PageFilterSettings
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_pages
from nextscale.jobs.ingest.sources.settings import PageFolderSource

PAGES, COPIES = 100, 60
SIZES = (200, 2000)
"""The numbers of generated pages in one drop for which curation is timed."""

_LOGOS = tuple(product(("top", "middle", "end"), (4, 20)))
"""The position of each planted logo, and the number of pages that show it."""
_NOTICE = "<p>This is a mirror. The original page may have changed.</p>"
_ANY_SIZE = 1 << 30


def score(setup: Setup) -> list[dict[str, Any]]:
    """Curate the manuals with the default settings, and count the decisions."""
    folder, home = setup.work / "pages", setup.work / "home"
    if not folder.exists():
        _plant(setup.data / setup.split, folder)
    settings = [f"sources.web={{uri: {folder}, shard_records: 1000}}"]
    seconds = run_curation(setup.checkouts["after"], home, "web/filtered", settings)
    (table,) = home.glob("curated/web/filtered/*/*/data/images.parquet")
    images, pages = pq.read_table(table).to_pylist(), read_catalogue(home, "web/filtered")
    _time_curation(setup.work / "warm-up", 10)
    timed = [_time_curation(setup.work / f"generated-{size}", size) for size in SIZES]
    return [*_score_images(images, seconds), _score_copies(pages), *timed]


def choose_pages(data: Path) -> list[Path]:
    """Return the sampled pages of all sites, in the order of a hash of their names."""
    found = [path for path in _list_pages(data) if re.search(rb"<img|!\[", path.read_bytes())]
    found.sort(key=lambda path: hashlib.sha256(str(path.relative_to(data)).encode()).digest())
    chosen = {
        one for site in data.iterdir() for one in islice((p for p in found if site in p.parents), PAGES)
    }
    return [path for path in found if path in chosen]


def _list_pages(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.suffix in (".md", ".html")]


def _plant(data: Path, folder: Path) -> None:
    """Copy the sampled pages, add logos to some, and copy others with a notice at their end."""
    shutil.copytree(data, folder)
    chosen = choose_pages(folder)
    for path in set(_list_pages(folder)) - set(chosen):
        path.unlink()
    pages = iter(chosen)
    for seed, (position, count) in enumerate(_LOGOS):
        for number, page in enumerate(islice(pages, count)):
            logo = folder / f"planted-{position}-{count}-{number % 2}.{('png', 'jpg')[number % 2]}"
            _draw_logo(seed).reduce(1 + number % 2).save(logo)
            page.write_text(
                _insert(page, f'<img src="{os.path.relpath(logo, page.parent)}">', position), encoding="utf-8"
            )
    for page in islice(pages, COPIES):
        page.with_stem(f"{page.stem}_mirror").write_text(_insert(page, _NOTICE, "end"), encoding="utf-8")


def _draw_logo(seed: int) -> Image.Image:
    rng = random.Random(seed)
    logo = Image.new("RGB", (600, 240), tuple(rng.choices(range(160), k=3)))
    pen = ImageDraw.Draw(logo)
    pen.regular_polygon((110, 120, 80), 3 + seed, fill="gold")
    pen.text((220, 70), "".join(rng.choices("AEKLNORST", k=5)), "white", ImageFont.load_default(90))
    return logo


def _insert(page: Path, markup: str, position: str) -> str:
    """Return a page with markup before its first or middle paragraph, or at its end."""
    text = page.read_text(encoding="utf-8")
    starts = [
        one.start() for one in re.finditer("\n\n" if page.suffix == ".md" else "<p>|<h[1-6]", text)
    ] or [0]
    at = {"top": starts[0], "middle": starts[len(starts) // 2], "end": len(text)}[position]
    return f"{text[:at]}\n\n{markup}\n\n{text[at:]}"


def _score_images(images: list[dict[str, Any]], seconds: float) -> Iterator[dict[str, Any]]:
    """Count each labelled file once, as kept if any page keeps it. Count each use of a planted logo."""
    lines = Path(__file__).with_name("page_images.txt").read_text(encoding="utf-8").splitlines()
    labels = {line[2:]: line[0] == "+" for line in lines if not line.startswith("#")}
    reasons = defaultdict[str, set[str | None]](set)
    for image in images:
        reasons[image["name"]].add(image["reason"])
    kept = [(is_content, None in reasons[name]) for name, is_content in labels.items()]
    yield count_decisions("an illustration is kept", "after", kept, seconds)
    yield count_decisions("an icon or logo is dropped", "after", [(not a, not b) for a, b in kept])
    wrong = [(False, "recurring" in reasons[name]) for name, is_content in labels.items() if is_content]
    cases = {"": "planted-"} | {
        f": {where}, {count} pages": f"planted-{where}-{count}-" for where, count in _LOGOS
    }
    for case, prefix in cases.items():
        planted = [
            (True, one["reason"] not in (None, "page_rejected")) for one in images if prefix in one["name"]
        ]
        yield count_decisions(f"a planted logo is dropped{case}", "after", planted + ([] if case else wrong))


def _score_copies(pages: list[dict[str, Any]]) -> dict[str, Any]:
    """Count the pages that no other rule rejects. Any duplicate that was not planted counts as false."""
    judged = (row for row in pages if not row["reason"] or row["duplicate_of"])
    outcomes = [("_mirror." in row["source"], bool(row["reason"])) for row in judged]
    return count_decisions("a copy of a page is found", "after", outcomes)


def _generate_pages(folder: Path, count: int) -> None:
    """Write different pages, each with a logo, two images and 200 words."""
    folder.mkdir(exist_ok=True)
    _draw_logo(0).save(folder / "logo.png")
    rng = np.random.default_rng(count)
    for page in range(count):
        text = '<img src="logo.png">'
        for name in (f"{page}-a.jpg", f"{page}-b.jpg"):
            cells = Image.fromarray(rng.integers(0, 256, (8, 8, 3), np.uint8))
            cells.resize((128, 128), Image.Resampling.NEAREST).save(folder / name)
            text += f'\n\n{" ".join(f"w{n}" for n in rng.integers(5000, size=100))}\n\n<img src="{name}">'
        (folder / f"{page}.{('md', 'html')[page % 2]}").write_text(text, encoding="utf-8")


def _time_curation(folder: Path, count: int) -> dict[str, Any]:
    """Time the work from the listing to the tars in this process, so that no start-up hides its growth."""
    _generate_pages(folder, count)
    source, start = PageFolderSource(uri=str(folder)), time.process_time()
    shards = list_shards("web", source)
    rows: list[dict[str, Any]] = [
        measure_page(page, _ANY_SIZE) | {"shard": shard.name}
        for shard in shards
        for page in read_pages(source, shard, _ANY_SIZE)
    ]
    decided, images = decide(pa.Table.from_pylist(rows, SCHEMA), PageFilterSettings(**dict(CURATION)))
    pieces = []
    for row, own in zip(rows, images, strict=True):
        planned = list(plan_pieces(row["page_text"], list_kept(own), CURATION.documents))
        pieces += list_piece_rows(row | {"pieces": planned})
    for unit in plan_units(pieces, shards):
        tar_bytes(list(build_documents(unit.payload, source)))
    outcomes = [(True, reason is None) for reason in decided["reason"].to_pylist()]
    return count_decisions(
        f"a page is kept: {count:,} generated pages", "after", outcomes, time.process_time() - start
    )
