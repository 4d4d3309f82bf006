"""Show the held-out examples of a family: the input, the instruction, the true target and the result."""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence
from typing import Any

from PIL import Image

from nextscale.infra.files import storage
from nextscale.jobs.common.charts.sheets import contact_sheet, text_sheet

SHOWN = 8
"""The maximum number of examples on a sheet."""

_MIN_CELL, _MAX_CELL = 128, 256

Row = Mapping[str, Any]


def draw_sheet(folder: str, family: str, rows: Sequence[Row]) -> bytes:
    """Encode the sheet of a family's first examples, given their rows of `data/examples.parquet`."""
    rows, title = rows[:SHOWN], f"Held-out examples of {family}"
    if not any(row["input_path"] or row["target_path"] for row in rows):
        groups = {
            f"{number}. {row['instruction']}"[:90]: [(row["target"], "true"), (row["generated"], "model")]
            for number, row in enumerate(rows, 1)
        }
        return text_sheet(groups, title)
    lines = [
        [
            (row["input_path"], _label("input" if row["input_path"] else "prompt", row["instruction"]))
            for row in rows
        ],
        [(row["target_path"], _label("true", row["target"])) for row in rows],
        [(row["path"], _label("model", row["generated"])) for row in rows],
    ]
    paths, labels = zip(*(cell for line in lines for cell in line), strict=True)
    images = [_read_image(storage.join(folder, path)) if path else None for path in paths]
    cell = min(_MAX_CELL, max(_MIN_CELL, *(max(image.size) for image in images if image)))
    return contact_sheet(images, labels, len(rows), cell, title, label_lines=4)


def _label(role: str, text: str | None) -> str:
    return f"{role}: {text}" if text else role


def _read_image(uri: str) -> Image.Image:
    return Image.open(io.BytesIO(storage.read_bytes(uri)))
