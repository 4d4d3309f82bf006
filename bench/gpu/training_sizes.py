"""Record the model, the readings and the time that `nextscale plan` gives for datasets of several sizes.

This is arithmetic: no GPU is used. The recipe `unified` is planned for 200, 20,000 and 2 million photos, and
the recipe `photos` for the size of Food-101.
"""

from __future__ import annotations

import json
from contextlib import redirect_stdout
from io import StringIO
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result
from nextscale.pipelines.cli.plan import plan as print_plan
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

CASES = {
    "unified": ((200, 20_000, 2_000_000), (("T4", 1), ("RTX-4090", 1), ("H100", 8))),
    "photos": ((101_000,), (("T4", 1), ("RTX-4090", 1), ("A100-80", 1))),
}
"""The numbers of photos, and the cards with their numbers, by recipe."""


def plan(recipe: str, photos: int, card: str, gpus: int) -> dict[str, Any]:
    """Return the model, the readings and the hours of a recipe on a number of GPUs with eight cores each."""
    with TemporaryDirectory() as home:
        expected = f"expected.t2i={{count: {photos}, megapixels: 0.235, kilobytes: 50}}"
        settings = [f"sources.t2i.uri={home}", expected]
        with redirect_stdout(StringIO()) as printed:
            print_plan(recipe, settings, home, gpus, 8 * gpus, as_json=True, card=card)
        found = json.loads(printed.getvalue())
        model = draft_with_fit(home, recipe, settings, has_gpu=True, gpus=gpus).recipe.model

    def sum_hours(prefix: str) -> float:
        seconds: float = sum(one["seconds"] for one in found["assets"] if one["asset"].startswith(prefix))
        return round(seconds / 3600, 2)

    return {
        "model": model.pretrained or model.model_dump(mode="json")["sizes"],
        "steps": sum(one["steps"] for one in found["readings"].values()),
        "readings_of_a_photo": round(sum(one["times"]["t2i"] for one in found["readings"].values()), 1),
        "hours": {"encoding": sum_hours("tokens/"), "training": sum_hours("training/"), "all": sum_hours("")},
        "memory": found["memory"],
    }


if __name__ == "__main__":
    figures = {
        f"{recipe}, {photos} photos, {gpus} x {card}": plan(recipe, photos, card, gpus)
        for recipe, (counts, machines) in CASES.items()
        for photos in counts
        for card, gpus in machines
    }
    write_result("training_sizes", figures, ["torch"])
