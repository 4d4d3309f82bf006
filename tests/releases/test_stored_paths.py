"""Stored recipes name shipped models, recipes and a plug-in by paths that have changed since."""

from pathlib import Path

import pytest

from nextscale.infra.plugins.host import Host
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.common.models.resolve import find_export
from nextscale.model.exports.folders import content_of, find_weights

ROOT = Path(__file__).parents[2]


def test_the_stored_name_of_the_dialogue_plugin_loads():
    plugin = Plugin(target="nextscale.jobs.scenes.source:dialogues", options={"count": 1}, version="1")
    with Host(plugin) as host:
        assert len(list(host.stream(check=len))) == 1


@pytest.mark.parametrize("part", ["", "/joint"])
def test_the_earlier_path_of_a_shipped_model_gives_the_same_files_and_fingerprint(part):
    now = ROOT / f"model/weights/flowers-v2{part}"
    for earlier in (f"./jobs/models/flowers-v2{part}", f"{ROOT}/jobs/models/flowers-v2{part}"):
        assert find_weights(earlier) == now
        assert content_of(earlier) == content_of(str(now))
    assert find_export("./jobs/models/flowers-v2").settings == find_export("flowers-v2").settings
    assert not find_weights("./jobs/models/other").exists()
