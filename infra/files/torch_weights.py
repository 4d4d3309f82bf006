"""Find out whether a machine can get a file of weights that torch downloads from a URL."""

from __future__ import annotations

from http.client import HTTPException
from pathlib import Path
from urllib.request import Request, urlopen

_PROBE_SECONDS = 10


def can_get_weights(url: str) -> bool:
    """Return whether the file at a URL is in torch's cache, or its server offers it.

    Nothing is downloaded. With `HF_HUB_OFFLINE`, only the cache counts.
    """
    import torch
    from huggingface_hub import is_offline_mode

    if Path(torch.hub.get_dir(), "checkpoints", url.rpartition("/")[2]).is_file():
        return True
    if is_offline_mode():
        return False
    try:
        with urlopen(Request(url, method="HEAD"), timeout=_PROBE_SECONDS):
            return True
    except OSError, HTTPException:
        return False
