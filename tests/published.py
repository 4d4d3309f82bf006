"""Small published models, which tests load by their names on Hugging Face."""

import os
import subprocess
import sys
from functools import cache

import pytest
from huggingface_hub import hf_hub_download
from huggingface_hub.errors import LocalEntryNotFoundError

from nextscale.model import hub
from nextscale.model.hub import UnavailableError, local_folder

SIGLIP = "google/siglip-base-patch16-224"
SMOLVLM = "HuggingFaceTB/SmolVLM-256M-Instruct"
SMOLLM = "HuggingFaceTB/SmolLM2-135M-Instruct"
DINOV2 = "facebook/dinov2-small"
DETR = "facebook/detr-resnet-50"
SD_VAE = "stabilityai/sd-vae-ft-mse"


def require_model(name):
    """Cache a model and return its name. If the download fails, the test is skipped; in CI, it fails.

    Tests call this as the fixture `published`, which keeps them out of the quick tier.
    """
    if why := _why_missing(name):
        (pytest.fail if os.environ.get("CI") else pytest.skip)(why)
    return name


def replace_local_folder(monkeypatch, stub):
    """Stub `hub.local_folder`. Modules that the test imports get the real function back when it ends."""

    def forward(*arguments, **options):
        return (stub if hub.local_folder is forward else hub.local_folder)(*arguments, **options)

    monkeypatch.setattr(hub, "local_folder", forward)


def _download(name):
    if name == SD_VAE:
        for file in ("config.json", "diffusion_pytorch_model.safetensors"):
            hf_hub_download(name, file)
    else:
        local_folder(name)


@cache
def _why_missing(name):
    try:
        _download(name)
    except UnavailableError, LocalEntryNotFoundError:
        online = os.environ | {"HF_HUB_OFFLINE": os.environ["NEXTSCALE_TESTS_OFFLINE"]}
        code = f"import runpy; runpy.run_path({__file__!r})['_download']({name!r})"
        for _ in range(3):  # a download can break off
            done = subprocess.run([sys.executable, "-c", code], env=online, capture_output=True, text=True)
            if not done.returncode:
                return None
        return f"{name} could not be downloaded (status {done.returncode}): {done.stderr.strip()[-1000:]}"
    return None
