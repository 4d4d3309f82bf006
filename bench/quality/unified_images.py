"""Write the README's image of curated records, from a home of `bench.quality.unified` on the example data.

python -m bench.quality.unified_images HOME
"""

from __future__ import annotations

import argparse
import io
from collections.abc import Callable
from pathlib import Path

from PIL import Image, ImageOps

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import Media, captioned_units, iter_unit
from nextscale.jobs.curate.edit.in_context import parts_of

IMAGES = Path(__file__).parents[2] / "docs/pictures"
CELL = 144

RECORDS: dict[str, tuple[str, Callable[[str, list[str]], bool]]] = {
    "image": ("t2i/captioned", lambda _, texts: not texts[0].endswith(" photo")),
    "edit": ("edit/mixed", lambda source, texts: "peppers" in source and "yellow" in texts[0]),
    "subject pair": ("subject/confirmed", lambda source, _: source.startswith("dog/")),
    "video": ("video/interleaved", lambda source, _: source.startswith("car")),
}
"""The asset of each kind of record, and the test of its name and texts that selects the record to show."""


def main() -> None:
    """Write the image to `docs/pictures`."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("home", type=Path)
    home = parser.parse_args().home
    records = {kind: _find_record(home, *how) for kind, how in RECORDS.items()}
    _draw_records(records).save(IMAGES / "unified-records.jpg", quality=90)


def _find_record(
    home: Path, asset: str, is_wanted: Callable[[str, list[str]], bool]
) -> tuple[Document, Media]:
    (folder,) = (str(path.parent) for path in (home / "curated" / asset).rglob("manifest.parquet"))
    for document, media in (pair for tar in captioned_units(folder) for pair in iter_unit(folder, tar)):
        texts = [one.text for one in document.segments if isinstance(one, TextSegment)]
        if is_wanted(document.metadata["source"], texts):
            return document, media
    raise SystemExit(f"{asset} has no record to show. Is this a run on the example data?")


def _draw_records(records: dict[str, tuple[Document, Media]]) -> Image.Image:
    """Lay out the records side by side. Each image is labelled with the text that precedes it."""
    sheets = []
    for kind, record in records.items():
        images, labels, text = [], [], ""
        for part in parts_of(*record):
            if isinstance(part, str):
                text = part
                continue
            images.append(ImageOps.fit(part, (CELL, CELL)))
            labels.append(text)
            text = ""
        sheets.append(Image.open(io.BytesIO(contact_sheet(images[:2], labels[:2], 2, CELL, kind))))
    size = sum(one.width for one in sheets), max(one.height for one in sheets)
    whole, left = Image.new("RGB", size, "white"), 0
    for sheet in sheets:
        whole.paste(sheet, (left, 0))
        left += sheet.width
    return whole


if __name__ == "__main__":
    main()
