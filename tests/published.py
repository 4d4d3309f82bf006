"""Small published models, which tests load by their names on Hugging Face."""

import os
from functools import cache

import pytest

from nextscale.model._hub import UnavailableError, commit_of, local_folder

SIGLIP = "google/siglip-base-patch16-224"
SMOLVLM = "HuggingFaceTB/SmolVLM-256M-Instruct"
SMOLLM = "HuggingFaceTB/SmolLM2-135M-Instruct"
DINOV2 = "facebook/dinov2-small"
DETR = "facebook/detr-resnet-50"


def published(name):
    """The name, once the model is cached. If it cannot be had, the test is skipped; in CI, it fails."""
    if why := _why_missing(name):
        (pytest.fail if os.environ.get("CI") else pytest.skip)(why)
    return name


@cache
def _why_missing(name):
    try:
        local_folder(f"{name}@{commit_of(name)}")
    except UnavailableError as error:
        return str(error)
    return None
