"""A whole run of the recipe `finetune`, from images to an export."""

import json
from collections import Counter

import pyarrow.parquet as pq
import pytest
from PIL import Image, ImageDraw
from tests.unfitted import begin

from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.cli.export import export
from nextscale.pipelines.cli.generate import generate
from nextscale.pipelines.cli.run import run
from nextscale.pipelines.cli.trace import trace

BUILTIN = find_weights("builtin/")
OWN = read_exported(str(BUILTIN))


@pytest.mark.usefixtures("ray_session")
def test_a_rate_of_zero_changes_no_pixel(tmp_path, capsys):
    home = str(tmp_path / "home")
    (tmp_path / "mine").mkdir()
    for colour in ("red", "blue"):
        image = Image.new("RGB", (80, 64), "white")
        ImageDraw.Draw(image).ellipse((20, 12, 60, 52), outline=colour, width=6)
        image.save(tmp_path / f"mine/{colour}.png")
        (tmp_path / f"mine/{colour}.txt").write_text("a ring")
    stage = "stages.finetune={steps: 1, workers: 1, learning_rate: 0, packing: {held_out: 0, min_balance: 0}}"
    settings = [f"sources.t2i.uri={tmp_path / 'mine'}", "replay={share: 0.5, images: 6}", stage]
    run(
        "finetune",
        [*settings, "evaluation.samples_per_prompt=1", "metrics=null"],
        "evaluation/finetune/*",
        home,
        as_json=True,
    )
    folders = {one["asset"]: one["folder"] for one in json.loads(capsys.readouterr().out)["assets"]}

    packed = pq.read_table(f"{folders['packs/finetune']}/data/catalogue-00000.parquet").to_pylist()
    copies = Counter(row["portion"] for row in packed for _ in row["packs"])
    assert copies["replay"] == 6
    assert copies["t2i"] in (5, 6)
    scores = pq.read_table(f"{folders['evaluation/finetune/fixed_prompts']}/data/scores.parquet")
    assert scores["prompt"].to_pylist() == ["a ring"]
    trace(f"{next(row['sample_id'] for row in packed if row['portion'] == 'replay'):016x}", home)
    assert "training/finetune" in capsys.readouterr().out

    export(tmp_path / "model", home)
    pixels = set()
    for number, source in enumerate(
        [{"model": "builtin"}, {"home": home}, {"model": str(tmp_path / "model")}]
    ):
        generate(["two red stars"], out=tmp_path / f"{number}.png", **source)
        pixels.add(Image.open(tmp_path / f"{number}.png").tobytes())
    assert len(pixels) == 1

    assert read_exported(str(tmp_path / "model")).words is None  # captions may be private
    begin(home, None, ["card.list_words=true"])
    export(tmp_path / "listed", home)
    assert set(read_exported(str(tmp_path / "listed")).words) == {*OWN.words, "ring"}
