"""The page Composition, over the figures of finished stages."""

import io
import re
from types import SimpleNamespace

import pyarrow as pa
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from PIL import Image

from nextscale.jobs.curate.t2i.topics import count_subtopics
from nextscale.pipelines.pages.data import composition
from nextscale.pipelines.pages.site import Site


def client_of(figures):
    """`figures` has those of each drop, by stage."""
    stages = {
        key: SimpleNamespace(
            key=key,
            is_usable=True,
            outputs={
                n: SimpleNamespace(asset=SimpleNamespace(corrects=""), manifest=SimpleNamespace(metadata=one))
                for n, one in enumerate(drops)
            },
        )
        for key, drops in figures.items()
    }
    home = SimpleNamespace(stages=stages, version="1", opening_stages={}, datasets={})
    app = FastAPI()
    app.include_router(composition.routes)
    cache = SimpleNamespace(uri="/no/home", look=lambda: home, last_look=lambda: home)
    app.state.site = Site(cache, None, None, SimpleNamespace(queue=SimpleNamespace(read=list)), None)
    return TestClient(app)


def shares(client):
    rows = re.findall(r'<th scope="row"[^>]*>(.*?)</th>.*?([\d.]+%)', client.get("/composition").text, re.S)
    return {re.sub("<[^>]*>", "", name).strip(): share for name, share in rows}


@pytest.mark.integration
def test_shares_on_both_levels_are_summed_over_drops():
    rows = pa.table(
        {"topic": ["animal", "animal", "animal", "<b>$"], "subtopic": ["pet", "pet", "bird", None]}
    )
    first = count_subtopics(rows)
    tasks = {"tasks": {"add": {"kept": 2}, "move": {"kept": 1}, "zoom": {"kept": 1}, "text": {"kept": 0}}}
    client = client_of(
        {"t2i/balanced": [first, {"subtopics": {"animal": {"bird": 4}}}], "edit/mixed": [tasks]}
    )
    assert shares(client) == {
        "animal": "87.5%",
        "bird": "62.5%",
        "pet": "25.0%",
        "&lt;b&gt;$": "12.5%",
        "local": "75.0%",
        "add": "50.0%",
        "move": "25.0%",
        "view": "25.0%",
        "zoom": "25.0%",
    }
    assert Image.open(io.BytesIO(client.get("/composition/edit/mixed").content)).format == "PNG"


@pytest.mark.parametrize("key", ["subject/confirmed", "edit/mixed", "packs/sft"])
def test_without_records_there_is_no_chart(key):
    client = client_of({"subject/confirmed": [{"types": {}}]})
    assert client.get(f"/composition/{key}").status_code == 404
    assert "Nothing has been curated" in client.get("/composition").text
