"""Describe what identifies each reward model of a training, and record the URLs that were queried.

A URL is not part of the fingerprint, because servers move between runs. Each training therefore records its
reward servers' URLs, so that a different server is not silently taken for the old one. This module does not
import torch.
"""

from __future__ import annotations

import json
from contextlib import suppress

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.reinforce.settings import (
    AnyReward,
    ClipReward,
    LikenessReward,
    PluginReward,
    Reinforcement,
    ServedReward,
    VlmReward,
)
from nextscale.model.hub import PIN

_FILE = "judges.json"
_FORMAT = 1


def identity(reward: AnyReward, vlm: VlmSettings) -> str:
    """Describe, for the log, what identifies a reward model in the training's fingerprint."""
    match reward:
        case PluginReward():
            return reward.identity
        case ServedReward(version=None):
            return "a server, known by the reward's name alone"
        case ServedReward():
            return f"a server, version {reward.version}"
        case ClipReward() | LikenessReward() if reward.encoder:
            model = getattr(reward.encoder, "model", "the semantic encoder")
            return f"{reward.kind} by {model.partition(PIN)[0]}"
        case VlmReward():
            return f"the model {getattr(vlm, 'model', vlm.kind)} of the section vlm"
    return f"{reward.kind}, with its settings"


def addresses(section: Reinforcement, vlm: VlmSettings) -> dict[str, str]:
    """Return the URL of each reward model that has one, by reward name, with any credentials removed."""
    urls = {
        name: getattr(vlm, "base_url", None)
        if isinstance(reward, VlmReward)
        else getattr(reward, "url", None)
        for name, reward in section.rewards.items()
    }
    return {name: remove_url_secrets(url) for name, url in urls.items() if url}


def record_judge_urls(output: str, now: dict[str, str]) -> None:
    """Add the reward models' current URLs to the record `judges.json` in a training's output folder."""
    before = read_judge_urls(output)
    asked = {name: list(dict.fromkeys([*before.get(name, ()), url])) for name, url in now.items()}
    if asked != before:
        storage.publish_bytes(
            storage.join(output, _FILE), json.dumps({"format": _FORMAT, "asked": asked}).encode()
        )


def read_judge_urls(output: str) -> dict[str, list[str]]:
    """Return the URLs at which a training has queried its reward models, by reward name.

    The result is empty if the training has not begun, or has no record of its judges.
    """
    uri = storage.join(output, _FILE)
    if data := storage.find_bytes(uri):
        require_json_format(data, _FORMAT, "the record of judges", uri)
        # The record is only informative, so a damaged one is ignored.
        with suppress(ValueError, LookupError, TypeError, AttributeError):
            return {name: list(map(str, urls)) for name, urls in json.loads(data)["asked"].items()}
    return {}
