"""Call a user's scoring plug-in, as a reward model or as a benchmark's scorer. Does not import torch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from PIL import Image

from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.plugins.return_values import number


def score_with_plugin(
    host: Host,
    images: Sequence[Image.Image],
    prompt: str,
    metadata: Mapping[str, Any],
    conditions: Sequence[Image.Image],
) -> list[float | PluginError]:
    """Score the images of one prompt with a plug-in, and return each image's score or error.

    The plug-in is called as `f(images, prompts)`. If it has parameters named `metadata` or `conditions`, it
    also gets those, as lists with one entry per image.

    Raises:
        PluginError: the plug-in failed in a way that no single image caused.
    """
    count, wanted = len(images), host.parameters()
    offered = {"metadata": metadata, "conditions": list(conditions)}
    keywords = {name: [value] * count for name, value in offered.items() if name in wanted}
    return host.each(images, [prompt] * count, check=number, keywords=keywords)
