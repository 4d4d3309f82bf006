"""The tutorials, as their pages have them. `SCREENSHOTS=docs/pictures` keeps the images that they show."""

import json

import pytest
from tests.docs.tutorial import Reader, unprinted
from tests.published import SMOLVLM


def test_quoted_output_must_be_printed_in_order():
    output = "start\nkept   10 (1.5 s)\ndone\n"
    assert unprinted("kept 10 (...)\n...\ndone", output) is None
    assert unprinted("kept 1", output) == "kept 1"
    assert unprinted("done\nstart", output) == "start"


@pytest.mark.chaos
def test_curate_photos(published, tmp_path):
    published(SMOLVLM)
    reader = Reader("curate-photos.md", tmp_path)
    for step in range(1, 5):
        reader.follow(step)
    home = reader.folder / ".nextscale"

    def scores_and_captions():
        files = [*home.glob("curated/t2i/scored/**/*.parquet"), *home.glob("cache/vlm/**/*.json")]
        return {file: file.stat().st_mtime_ns for file in files}

    before = scores_and_captions()
    assert sum(file.suffix == ".json" for file in before) == 10 + 4  # The sight test has four answers.
    reader.follow(5)
    assert scores_and_captions() == before
    reader.follow(6)
    assert reader.has_finished()
    rows = list(map(json.loads, (reader.folder / "dataset/metadata.jsonl").read_text().splitlines()))
    rejected = {photo.name for photo in (reader.folder / "photos").iterdir()} - {
        row["source"] for row in rows
    }
    assert rejected == {"clock_motion.png", "coffee_copy.png", "half_a_rocket.jpg"}
    assert len({row["text"] for row in rows}) == 9
