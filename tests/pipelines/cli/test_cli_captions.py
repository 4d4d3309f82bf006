"""A folder without captions, from the error to captioned documents, with SmolVLM."""

import json
import re
import sys

import pytest
from PIL import Image, ImageDraw
from tests.published import SMOLVLM

from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.pipelines.cli.main import main


@pytest.mark.chaos
def test_the_advice_captions_the_images_that_have_no_caption(
    published, ray_session, tmp_path, monkeypatch, capsys
):
    published(SMOLVLM)
    (folder := tmp_path / "images").mkdir()
    for colour, shape in (("red", "ellipse"), ("blue", "rectangle")):
        image = Image.linear_gradient("L").convert("RGB")
        getattr(ImageDraw.Draw(image), shape)((30, 50, 220, 230), colour)
        image.save(folder / f"{colour}.png")

    def say(*arguments):
        monkeypatch.setattr(sys, "argv", ["nextscale", *arguments, "--home", str(tmp_path / "home")])
        return main(), *capsys.readouterr()

    command = ["run", "--recipe", "folder", "--set", f"sources.t2i.uri={folder}", "--select", "t2i/captioned"]
    code, _, said = say(*command)
    assert code == 1
    assert not (tmp_path / "home/curated").exists()
    (folder / "blue.txt").write_text("My own words.")
    assert say(*command, *re.search(r"write them: (.*?)\. If", said)[1].split())[0] == 0
    outputs = {one["asset"]: one["folder"] for one in json.loads(say("status", "--json")[1])["assets"]}
    captions = {row["source"]: row["text"] for row in read_catalogue(outputs["t2i/captioned"]).to_pylist()}
    assert captions["blue.png"] == "My own words."
    assert "red" in captions["red.png"]
