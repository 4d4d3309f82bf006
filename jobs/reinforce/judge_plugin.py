"""How a user's judge is called, as a reward or as the scorer of a benchmark. Loads no torch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from PIL import Image

from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.plugins.return_values import number


def judged(
    host: Host,
    images: Sequence[Image.Image],
    prompt: str,
    metadata: Mapping[str, Any],
    conditions: Sequence[Image.Image],
) -> list[float | PluginError]:
    """For each image of a prompt, its value of `f(images, prompts)`, or why it has none.

    The plug-in gets `metadata` and `conditions`, also one for each image, if it has such parameters.

    Raises:
        PluginError: no single image is to blame.
    """
    count, wanted = len(images), host.parameters()
    offered = {"metadata": metadata, "conditions": list(conditions)}
    keywords = {name: [value] * count for name, value in offered.items() if name in wanted}
    return host.each(images, [prompt] * count, check=number, keywords=keywords)
