"""Record what `nextscale plan` estimates for preparing 100 million images on 256 GPUs. This is arithmetic.

The images are in 10,000 tars of 1 GB, which form 157 drops. The recipe is `one-node`.
"""

from __future__ import annotations

import json
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness import write_result
from bench.orchestration.demo import nextscale

EXPECTED = "expected.t2i={count: 1e8, kilobytes: 100, per_shard: 10000, per_drop: 640000}"


def estimate_hours(runs: int) -> dict[str, Any]:
    """Return the hours of each asset up to the packs, and their serial part, with `runs` drops at a time."""
    with TemporaryDirectory() as home:
        options = ["--recipe=one-node", f"--home={home}", "--gpus=256", f"--runs={runs}", f"--set={EXPECTED}"]
        assets = json.loads(nextscale("plan", *options, "--json"))["assets"]
    return {
        one["asset"]: {
            "hours": round(one["seconds"] / 3600, 2),
            "serial": round(one["serial_seconds"] / 3600, 2),
        }
        for one in assets
        if one["asset"].startswith(("t2i/", "tokens/", "packs/"))
    }


if __name__ == "__main__":
    write_result("team_plan", {f"runs_{runs}": estimate_hours(runs) for runs in (1, 64)}, ["torch"])
