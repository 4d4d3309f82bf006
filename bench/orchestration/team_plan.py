"""Record what `nextscale plan` estimates for two large datasets. This is arithmetic.

The first is the recipe `unified` on 2 million photos of 100 kB and eight H100s, without and with captions.
The second is `one-node` up to its packs, on 256 GPUs and 100 million images in 10,000 tars, or 157 drops.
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


def estimate_unified(captioned: int) -> dict[str, Any]:
    """Return the hours, the gigabytes and the readings of `unified`, given the fraction with captions."""
    with TemporaryDirectory() as home:
        expected = f"--set=expected.t2i={{count: 2e6, kilobytes: 100, captioned: {captioned}}}"
        options = ["--recipe=unified", f"--home={home}", f"--set=sources.t2i.uri={home}", expected]
        plan = json.loads(nextscale("plan", *options, "--gpus=8", "--card=H100", "--json"))
    rows = [*plan["assets"], plan["total"] | {"asset": "total"}]
    return {
        "hours": {one["asset"]: round(one["seconds"] / 3600, 2) for one in rows},
        "gigabytes": {one["asset"]: round(one["bytes"] / 1e9, 1) for one in rows},
        "readings": plan["readings"],
    }


if __name__ == "__main__":
    figures = {f"runs_{runs}": estimate_hours(runs) for runs in (1, 64)}
    figures |= {"unified": estimate_unified(0), "unified_with_captions": estimate_unified(1)}
    write_result("team_plan", figures, ["torch"])
