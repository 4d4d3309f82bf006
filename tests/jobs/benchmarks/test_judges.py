"""Retired judges, benchmarks that are not downloaded, and the two protocols of GEdit."""

import hashlib

import pytest
from PIL import Image
from pydantic import ValidationError
from tests.jobs.benchmarks import official_files
from tests.jobs.benchmarks.test_harness import Harness
from tests.jobs.common.vlm.server import VlmServer

from nextscale.infra.errors import UserError
from nextscale.jobs.benchmarks.prompts import read_prompts
from nextscale.jobs.benchmarks.scorers import Query
from nextscale.jobs.benchmarks.settings import Benchmark
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question


def test_a_server_that_no_longer_has_a_retired_model_is_explained():
    with VlmServer(lambda _: "") as server:
        vlm = open_vlm(server.settings(model="gpt-4o-2024-05-13"), None)
        with pytest.raises(UserError, match="down on 2026-10-23"):
            list(vlm.ask([Question("k", "caption", Caption, values={"caption": ""})]))


def test_a_dataset_that_the_hub_cannot_provide_is_not_downloaded(tmp_path):
    with pytest.raises(UserError, match="not downloaded yet"):  # tests are offline
        Harness(tmp_path).read(**official_files.write("gedit", tmp_path) | {"dataset": "nobody/nothing"})


@pytest.mark.parametrize(
    ("protocol", "side", "sizes"),
    [("original", 72, [(72, 72)] * 2), ("area_512", 96, [(512, 512), (627, 418)])],
)
def test_each_protocol_of_gedit_has_its_own_images(tmp_path, protocol, side, sizes):
    Harness(tmp_path).read(**official_files.write("gedit", tmp_path), protocol=protocol)
    case = read_prompts(str(tmp_path / "prompts/b")).cases[0]
    files = [tmp_path / "prompts/b" / case.pictures[0], tmp_path / "edit.png"]
    Image.new("RGB", (30, 20)).save(files[1])
    images = [(str(file), hashlib.sha256(file.read_bytes()).hexdigest()) for file in files]
    shown = [
        [one.size for one in Query("k", question, "gedit", images).images()] for question in case.questions
    ]
    assert shown == [sizes, sizes[1:]]
    assert Image.open(files[0]).width == side
    assert bool(case.questions[0].facts) == (protocol != "original"), "stored answers keep their names"


def test_only_gedit_has_two_protocols():
    with pytest.raises(ValidationError, match="only one `protocol`"):
        Benchmark(kind="scenes", protocol="area_512")
