"""What identifies each judge of a training, and the addresses at which it was asked. Loads no torch.

An address is no part of a fingerprint, because servers move between runs. So that another server does not
pass for the old one unnoticed, each training notes where its judges answered.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress

from nextscale.infra import storage
from nextscale.infra.formats import require_json_format
from nextscale.jobs.reinforce.settings import (
    AnyReward,
    PluginReward,
    Reinforcement,
    ServedReward,
    VlmReward,
)
from nextscale.jobs.vlm.settings import VlmSettings

_FILE = "judges.json"
_FORMAT = 1


def identity(reward: AnyReward, vlm: VlmSettings) -> str:
    """What stands for a judge in the fingerprint, in words."""
    match reward:
        case PluginReward():
            return reward.identity
        case ServedReward(version=None):
            return "a server, known by the reward's name alone"
        case ServedReward():
            return f"a server, version {reward.version}"
        case VlmReward():
            return f"the model {getattr(vlm, 'model', vlm.kind)} of the section vlm"
    return f"{reward.kind}, with its settings"


def addresses(section: Reinforcement, vlm: VlmSettings) -> dict[str, str]:
    """The URL of each judge that has one, without a password."""
    urls = {
        name: getattr(vlm, "base_url", None)
        if isinstance(reward, VlmReward)
        else getattr(reward, "url", None)
        for name, reward in section.rewards.items()
    }
    return {name: re.sub(r"//[^/]*@", "//", url) for name, url in urls.items() if url}


def note_asked(output: str, now: dict[str, str]) -> None:
    """Add the addresses at which the judges have just answered."""
    before = read_asked(output)
    asked = {name: list(dict.fromkeys([*before.get(name, ()), url])) for name, url in now.items()}
    if asked != before:
        storage.publish_bytes(
            storage.join(output, _FILE), json.dumps({"format": _FORMAT, "asked": asked}).encode()
        )


def read_asked(output: str) -> dict[str, list[str]]:
    """Those of a training, by reward; none if it has not begun, or release 0.1.1 made it."""
    uri = storage.join(output, _FILE)
    if data := storage.find_bytes(uri):
        require_json_format(data, _FORMAT, "the record of judges", uri)
        with suppress(ValueError, LookupError, TypeError, AttributeError):  # it only explains
            return {name: list(map(str, urls)) for name, urls in json.loads(data)["asked"].items()}
    return {}
