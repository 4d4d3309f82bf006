"""Measure how `nextscale inspect` and the curation of edits scale with the rows of a table.

    python -m bench.curation.edit_tables [ROWS]    (default: 20000)

Both run on ROWS edits and on a tenth as many, in two layouts: one Parquet file in MagicBrush's schema, and
one JSON Lines file that names its images by path. All edits differ. The images have 64x64 pixels, so that
decoding does not hide the other costs. Curation is the command that `inspect` prints, which builds
`edit/audited` in an empty home.

CPU time and memory are measured as in `imagefolder`. Starting Dagster and Ray takes the same time for both
sizes, so the ratio of the times is below ten even if the work is linear.
"""

from __future__ import annotations

import json
import random
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image

from bench.curation.imagefolder import Figures, run
from bench.harness import write_result
from nextscale.model.images.encoding import encode_image

GROUP_ROWS = 100
"""The number of rows per row group, which is what `datasets` writes for images."""

_IMAGE = pa.struct([("bytes", pa.binary()), ("path", pa.string())])
_SCHEMA = pa.schema(
    [("img_id", pa.string()), ("source_img", _IMAGE), ("instruction", pa.string()), ("target_img", _IMAGE)]
)


def main() -> None:
    """Measure both sizes in both layouts, and write their metrics and ratios to the result file."""
    rows = int(sys.argv[1]) if sys.argv[1:] else 20_000
    figures = {}
    for layout, write in (("parquet", write_parquet), ("json_lines", write_json_lines)):
        small, large = measure(write, rows // 10), measure(write, rows)
        ratios = {
            step: {name: round(value / small[step][name], 1) for name, value in own.items()}
            for step, own in large.items()
        }
        figures[layout] = {str(rows // 10): small, str(rows): large, "ratio": ratios}
    write_result("edit-tables", figures, ["dagster", "pillow", "pyarrow", "ray"])


def measure(write: Callable[[Path, int], None], rows: int) -> dict[str, Figures]:
    """Return the time and memory of `inspect` and of curation on a new table. No row may be lost."""
    with TemporaryDirectory() as folder:
        (source := Path(folder, "source")).mkdir()
        write(source, rows)
        found, inspect = run("inspect", str(source))
        assert (found["family"], found["records"]) == ("edit", rows), found
        made, curate = run(*shlex.split(found["command"])[1:], "--fit", "off", "--home", f"{folder}/home")
        audited = [asset for asset in made["assets"] if asset["asset"] == "edit/audited"]
        assert sum(asset["counts"]["kept"] for asset in audited) == rows, made
    print(write.__name__, rows, inspect, curate, flush=True)
    return {"inspect": inspect, "curate": curate}


def make_edit(row: int) -> tuple[bytes, str, bytes]:
    """Return the input image, the instruction and the output image of an edit that adds a white square."""
    blocks = Image.frombytes("RGB", (4, 4), bytes(value // 2 for value in random.Random(row).randbytes(48)))
    image = blocks.resize((64, 64), Image.Resampling.NEAREST)
    before = encode_image(image, "PNG")
    image.paste("white", (20, 20, 40, 40))
    return before, f"add a white square to picture {row}", encode_image(image, "PNG")


def write_parquet(folder: Path, rows: int) -> None:
    """Write the edits to one Parquet file with embedded images, two turns per `img_id`."""
    with pq.ParquetWriter(folder / "train.parquet", _SCHEMA) as writer:
        for start in range(0, rows, GROUP_ROWS):
            edits = ((row, *make_edit(row)) for row in range(start, min(rows, start + GROUP_ROWS)))
            cells = ((str(row // 2), {"bytes": old}, text, {"bytes": new}) for row, old, text, new in edits)
            group = [dict(zip(_SCHEMA.names, own, strict=True)) for own in cells]
            writer.write_table(pa.Table.from_pylist(group, _SCHEMA))


def write_json_lines(folder: Path, rows: int) -> None:
    """Write the edits to one JSON Lines file, with their images in a folder beside it."""
    (folder / "images").mkdir()
    with (folder / "train.jsonl").open("w", encoding="utf-8") as stream:
        for row in range(rows):
            before, instruction, after = make_edit(row)
            paths = {"input": f"images/{row}-a.png", "output": f"images/{row}-b.png"}
            (folder / paths["input"]).write_bytes(before)
            (folder / paths["output"]).write_bytes(after)
            print(json.dumps(paths | {"instruction": instruction}), file=stream)


if __name__ == "__main__":
    main()
