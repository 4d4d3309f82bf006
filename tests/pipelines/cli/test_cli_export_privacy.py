"""A plain `nextscale export-dataset` has no private data, in any family or format, and keeps the credits."""

import io
import json
import re

import numpy as np
import pyarrow.parquet as pq
import pytest
import webdataset
from PIL import Image, ImageOps
from tests.jobs.common.media.test_stripping import CREDITS, SECRET, from_a_phone, has_latitude
from tests.jobs.curate.t2i.clean import texture
from tests.pipelines.pages.test_pages import visit

import nextscale
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.pipelines.datasets.private_texts import TextCleaner

SIGNED = "https://jane:hunter2@example.org/2.jpg?X-Amz-Credential=AKIAEXAMPLE&X-Amz-Signature=5ec7e7"
PLAIN = "https://example.org/view?id=42"
CONTACT, REDACTED = (
    f"write to jane.roe@example.org or see {SIGNED}",
    "write to [email] or see https://example.org/2.jpg",
)
AUTHOR = "A. Painter <painter@example.org>"
SIDECARS = {
    "garden": {"caption": "a kite over a garden", "url": PLAIN, "author": AUTHOR, "license": "CC BY 4.0"},
    "turned": {"caption": "a kite over a field", "url": SIGNED},
    "contact": {"caption": "a kite for sale, write to jane.roe@example.org"},
}
TABLES = {
    "edit": {"before": "garden.jpg", "after": "edited.jpg", "instruction": f"Add a red box, {CONTACT}"},
    "understanding": {
        "images": ["garden.jpg"],
        "turns": [{"from": "human", "value": "<image>\nWhose is it?"}, {"from": "gpt", "value": CONTACT}],
    },
}


@pytest.fixture(scope="module")
def root(ray_session, tmp_path_factory):
    """Build a folder with photos, an edit and a dialogue, and with their curated `home`."""
    root = tmp_path_factory.mktemp("private")
    (photos := root / "t2i").mkdir()
    for number, (name, sidecar) in enumerate(SIDECARS.items()):
        image = texture(np.random.default_rng(number), 160, 128)
        (photos / f"{name}.jpg").write_bytes(from_a_phone(image, "JPEG", 6 if name == "turned" else 1))
        (photos / f"{name}.json").write_text(json.dumps(sidecar))
    settings = [f"sources.t2i.uri={photos}", "replay.share=0", f"card.credits=['Photos from {SIGNED}']"]
    for family, row in TABLES.items():
        (folder := root / family).mkdir()
        (folder / "garden.jpg").write_bytes(from_a_phone(image, "JPEG", 1))
        (folder / "rows.jsonl").write_text(json.dumps(row))
        source = {"kind": "table", "uri": str(folder), "columns": {name: name for name in row}}
        settings.append(f"sources.{family}={json.dumps(source)}")
    image.paste("red", (20, 20, 60, 60))
    (root / "edit/edited.jpg").write_bytes(from_a_phone(image, "JPEG", 1))
    settings += [
        "curation.edit={synthetic: null, met: 0, filters: {min_side: 64}}",
        "curation.understanding={}",
        "curation.redact=null",  # As in an earlier home, only the export redacts.
    ]
    nextscale.Project("finetune", root / "home", settings).build(
        "t2i/captioned,edit/mixed,understanding/dialogues"
    )
    return root


def read_rows(out, form):
    """Read an export's rows, with the bytes of each image in the layout of Parquet."""
    if form == "parquet":
        return pq.read_table(out / "data").to_pylist()
    if form == "webdataset":
        samples = webdataset.WebDataset(str(out / "data/train-00000.tar"), shardshuffle=False)
        return [
            json.loads(one["json"]) | {"text": one["txt"].decode(), "image": {"bytes": one["jpg"]}}
            for one in samples
        ]
    rows = map(json.loads, (out / "metadata.jsonl").read_text().splitlines())
    return [row | {"image": {"bytes": (out / row["file_name"]).read_bytes()}} for row in rows]


def assert_only_private_data_is_gone(exported, source):
    data = source.read_bytes()
    assert (SECRET in data, has_latitude(data)) == (True, True)
    assert (SECRET in exported, has_latitude(exported)) == (False, False)
    before, after = (Image.open(io.BytesIO(one)) for one in (data, exported))
    assert CREDITS.items() <= dict(after.getexif()).items()
    assert np.array_equal(ImageOps.exif_transpose(before), ImageOps.exif_transpose(after))


@pytest.mark.parametrize("form", ["imagefolder", "webdataset", "parquet"])
def test_captioned_images(root, form, in_process, tmp_path):
    done = in_process("export-dataset", "--home", str(root / "home"), "-o", "out", "--format", form)
    assert "1 e-mail address redacted; passwords or tokens removed from the URLs in 1 text" in done.stdout
    rows = {row["source"]: row for row in read_rows(tmp_path / "out", form)}
    assert {
        name: (row["text"], row["author"], row["license"], row["origin"]) for name, row in rows.items()
    } == {
        "garden.jpg": ("a kite over a garden", AUTHOR, "cc-by-4.0", PLAIN),
        "turned.jpg": ("a kite over a field", "", "unknown", "https://example.org/2.jpg"),
        "contact.jpg": ("a kite for sale, write to [email]", "", "unknown", ""),
    }
    for name, row in rows.items():
        assert_only_private_data_is_gone(row["image"]["bytes"], root / "t2i" / name)
    card = (tmp_path / "out/README.md").read_text()
    assert "- Photos from https://example.org/2.jpg\n" in card
    assert "e-mail addresses in texts, except in credits" in card


def test_edits(root, in_process, tmp_path):
    done = in_process(
        "export-dataset", f"--home={root}/home", "-o", "out", "--format=parquet", "--family=edit"
    )
    assert "1 e-mail address redacted" in done.stdout
    (row,) = read_rows(tmp_path / "out", "parquet")
    assert row["instruction"] == f"Add a red box, {REDACTED}"
    assert_only_private_data_is_gone(row["input_images"][0]["bytes"], root / "edit/garden.jpg")
    assert_only_private_data_is_gone(row["output_image"]["bytes"], root / "edit/edited.jpg")


def test_dialogues(root, tmp_path):
    nextscale.Project(home=root / "home").export_dataset(tmp_path / "out", "understanding", format="parquet")
    (row,) = read_rows(tmp_path / "out", "parquet")
    assert row["messages"][1]["content"][0]["text"] == REDACTED
    assert_only_private_data_is_gone(row["images"][0]["bytes"], root / "understanding/garden.jpg")


@pytest.mark.parametrize(
    ("settings", "address", "author"),
    [
        (None, "[email]", AUTHOR),
        (Redaction(phone=None), "[email]", AUTHOR),
        (Redaction(email="(hidden)"), "(hidden)", "A. Painter <(hidden)>"),
        (Redaction(email=None), "jane@example.org", AUTHOR),
    ],
)
def test_the_recipe_chooses_the_placeholder(settings, address, author):
    cleaner = TextCleaner(settings)
    row = cleaner.clean_row({"texts": ["Ask jane@example.org", None, "logo@2x.png"], "width": 3})
    assert row == {"texts": [f"Ask {address}", None, "logo@2x.png"], "width": 3}
    assert cleaner.addresses == ("@" not in address)
    assert cleaner.clean_credits("mit", AUTHOR, PLAIN) == {
        "license": "mit",
        "author": author,
        "origin": PLAIN,
    }


def test_visitors_of_the_shared_ui_see_no_secrets_of_urls(root):
    def read_record(read_only):
        with visit(str(root / "home"), read_only=read_only) as visitor:
            return visitor.read("/record/t2i/captioned", source="turned.jpg", drop="t2i-0000")

    assert "hunter2" in read_record(False)
    shared = read_record(True)
    assert "https://example.org/2.jpg" in shared
    assert not re.search("hunter2|5ec7e7", shared)
