"""No image is on both sides of the held-out split, across families, stages and continuations."""

import json
import random
import re

import pyarrow.parquet as pq
import pytest
from tests.copied_images import COPIES, encode_jpeg, make_image
from tests.pipelines.test_unified import call

pytestmark = pytest.mark.usefixtures("ray_session")

STAGE = {"steps": 2, "warmup_steps": 1, "packs_per_step": 1, "workers": 1}
STAGE |= {"packing": {"min_balance": 0, "held_out": 0.3, "repeat_scarce": True}}
RECIPE = {
    "format": 3,
    "name": "copies",
    "model": {"pretrained": "builtin"},
    "sources": {
        "t2i": {"uri": "./photos"},
        "edit": {"kind": "pairs", "uri": "./edits"},
        "understanding": {
            "kind": "table",
            "uri": "./dialogues",
            "columns": {"images": "image", "turns": "conversations"},
        },
    },
    "curation": {"edit": {"target": {"recolour": 1, "style": 1, "other": 1}, "met": 0}},
    "stages": {
        "first": STAGE | {"mixture": {"t2i": 1}},
        "second": STAGE | {"mixture": {"t2i": 1, "edit": 1, "understanding": 1}},
    },
    "metrics": None,
}


class Sources:
    """Files of several families. The number in a record's name is that of the image that it teaches."""

    def __init__(self, folder, seed):
        self.folder, self.rng = folder, random.Random(seed)

    def write(self, path, data):
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_bytes(data if isinstance(data, bytes) else data.encode())

    def copy(self, number):
        return self.rng.choice(list(COPIES.values()))(make_image(number))

    def write_photo(self, number):
        self.write(f"photos/{number}.jpg", self.copy(number))
        self.write(f"photos/{number}.txt", f"a wall with {self.rng.randrange(1000)} tiles")

    def write_edit(self, number):
        self.write(f"edits/control/{number}.jpg", encode_jpeg(make_image(number).convert("L").convert("RGB")))
        self.write(f"edits/target/{number}.jpg", self.copy(number))
        self.write(f"edits/target/{number}.txt", "Restore the colours.")

    def write_dialogue(self, number):
        turns = [
            {"from": "human", "value": "<image>\nHow many tiles?"},
            {"from": "gpt", "value": f"{number}."},
        ]
        self.write(f"dialogues/{number}.jpg", self.copy(number))
        self.write(
            f"dialogues/{number}.jsonl", json.dumps({"image": f"{number}.jpg", "conversations": turns})
        )

    def write_some(self, numbers):
        """Write most of the images into each family, as a random kind of copy and with a new caption."""
        for write in (self.write_photo, self.write_edit, self.write_dialogue):
            for number in self.rng.sample(numbers, len(numbers) * 2 // 3):
                write(number)


def read_sides(home, folders):
    """Return the numbers of the images that some packs train on, and of those that they hold out."""
    numbers = {
        row["sample_id"]: int(re.match(r"\D*(\d+)", row["source"])[1])
        for path in home.glob("tokens/**/data/*.parquet")
        if path.name != "catalogue.parquet"
        for row in pq.read_table(path, columns=["sample_id", "source"]).to_pylist()
    }
    return [
        {
            numbers[document["sample_id"]]
            for folder in folders
            for path in folder.glob(f"data/{kind}-*.parquet")
            for documents in pq.read_table(path)["documents"].to_pylist()
            for document in documents
        }
        for kind in ("packs", "held-out")
    ]


@pytest.mark.parametrize("seed", range(3))
def test_no_image_is_on_both_sides_after_stages_changes_and_a_continuation(tmp_path, seed):
    home, sources = tmp_path / "home", Sources(tmp_path, seed)
    sources.write("recipe.yaml", json.dumps(RECIPE))
    sources.write_some(range(36))
    done = call(home, "run", "--recipe", "recipe.yaml", "--select", "training/second")
    assert done.returncode == 0, done.stderr
    ancestors = set(home.glob("packs/*/*"))
    trained, held_out = read_sides(home, ancestors)
    assert held_out
    assert trained & held_out == set()
    assert len(held_out) < len(trained), "a group of copies is drawn once"

    sources.write_some(range(18, 54))
    done = call(home, "continue", "--steps", "1")
    assert done.returncode == 0, done.stderr
    (packs,) = set(home.glob("packs/second/*")) - ancestors
    trained_now, held_out_now = read_sides(home, [packs])
    assert held_out_now & (trained | trained_now) == set()
    assert held_out_now & held_out
    assert trained_now & held_out == set()
