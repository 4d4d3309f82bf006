"""Record the comparison of a finished home's variants, as a result file and a chart of training curves.

nextscale run --recipe ablation-tokenizer --home HOME
python -m bench.ablations.record HOME --curves "held-out image loss"
"""

from __future__ import annotations

import argparse
import io
from pathlib import Path

import numpy as np
from PIL import Image

from bench.harness import write_result
from nextscale.jobs.common.charts.bands import band_chart
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.comparison import compare

PICTURES = Path(__file__).parents[2] / "docs/pictures"


def main() -> None:
    """Write `<recipe>-cpu.json`, and `<recipe>.png` with the named curves of every stage side by side."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home")
    parser.add_argument("--curves", nargs="*", default=["image loss"], help="without names: no image")
    options = parser.parse_args()
    workspace = resume(options.home)
    found, name = compare(workspace), workspace.recipe.name
    if unfinished := [variant for variant, one in found.variants.items() if one.finished != found.seeds]:
        parser.error(f"not finished: {', '.join(unfinished)}")
    write_result(name, found.as_json(), ["torch"])
    if not options.curves:
        return
    charts = [
        band_chart(found.curves_by_variant(asset, curve), f"{asset.removeprefix('training/')}: {curve}")
        for asset in found.curves
        for curve in options.curves
    ]
    pixels_HWC = np.hstack([np.asarray(Image.open(io.BytesIO(one))) for one in charts])
    Image.fromarray(pixels_HWC).save(PICTURES / f"{name}.png")


if __name__ == "__main__":
    main()
