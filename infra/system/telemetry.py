"""Turn off the reports that dependencies send to their makers, and list them in one place.

Importing `nextscale` sets these variables, so they reach every worker and child process before a library
loads. Ray needs more than its variable: see `launching/ray_usage_stats.py`.
"""

from __future__ import annotations

import os

OPT_OUTS = {
    "DAGSTER_DISABLE_TELEMETRY": "1",  # Also for an instance whose `dagster.yaml` the user wrote.
    "DISABLE_SAFETENSORS_CONVERSION": "1",  # transformers asks a bot on the Hub to convert a model's weights.
    "GCSFS_NO_TELEMETRY": "1",  # gcsfs tells Google which framework calls it.
    "HF_HUB_DISABLE_TELEMETRY": "1",  # huggingface_hub, hf_xet, transformers, diffusers and kernels
    "HF_UPDATE_DOWNLOAD_COUNTS": "0",  # `datasets` reports the loads of a benchmark's scorer.
    "ORT_DISABLE_TELEMETRY": "1",  # onnxruntime reports to Microsoft as soon as it loads.
    "RAY_USAGE_STATS_ENABLED": "0",
    "VLLM_NO_USAGE_STATS": "1",
    "WANDB_ERROR_REPORTING": "false",  # wandb sends these reports even in offline mode.
}
"""The environment variables that turn a library's reports off, with their values."""


def list_opt_outs() -> dict[str, str]:
    """Return the variables of `OPT_OUTS`. A value that the user has set replaces ours."""
    return {name: os.environ.get(name) or value for name, value in OPT_OUTS.items()}
