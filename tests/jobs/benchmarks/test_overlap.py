"""Decontamination: which texts and images overlap a benchmark, and that no benchmark is left out unasked."""

import base64
import io

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image, ImageOps
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks.decontamination import index
from nextscale.jobs.benchmarks.decontamination.image_cells import images_in
from nextscale.jobs.benchmarks.decontamination.images import (
    compute_signatures,
    decode_for_measures,
    find_original,
)
from nextscale.jobs.benchmarks.decontamination.settings import Dataset, IndexSettings
from nextscale.jobs.benchmarks.decontamination.texts import PromptIndex
from nextscale.jobs.benchmarks.settings import Benchmark, LmmsEval
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.scores.builtin_settings import Overlap
from nextscale.pipelines.workspace.recipes.reading import read_recipe

LONG = "An old lighthouse stands on a cliff while three gulls circle above the grey sea below"
PROMPTS = PromptIndex(["a photo of a dog", LONG, "Yes", "一只橘色的猫坐在窗台上看雨", "", "..."], 8)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("A photo of a DOG.", (1, 0)),
        ("What is it?\nA photo of a dog\nThanks", (1, 0)),
        ('The prompt was "a photo of a dog", I think.', (1, 0)),
        ("a photo of a dog in a park", (0, None)),
        ("a photo of a cat", (0, None)),
        ("filler " * 500 + LONG + " filler" * 500, (1, 1)),
        (LONG.replace(" ", ",\n").replace("three", "ｔｈｒｅｅ"), (1, 1)),
        (LONG.replace("below", "at dawn"), (15 / 16, 1)),
        ("while three gulls circle above the grey sea", (0.5, 1)),
        ("yes!", (1, 2)),
        ("Is it red? Yes. It is.", (0, None)),
        ("你看，一只橘色的猫坐在窗台上看雨呢", (1, 3)),
        ("", (0, None)),
    ],
)
def test_share_of_a_prompt(text, expected):
    assert PROMPTS.best(text) == expected


def image(seed):
    cells = np.random.default_rng(seed).integers(0, 256, (6, 8, 3), np.uint8)
    return Image.fromarray(cells).resize((256, 192), Image.Resampling.BICUBIC)


def encoded(one, kind="PNG"):
    one.save(file := io.BytesIO(), kind)
    return file.getvalue()


def indexed(folder, rows, **options):
    if rows:
        pq.write_table(pa.Table.from_pylist(rows), folder / "test.parquet")
    settings = IndexSettings(dataset=Dataset(path=str(folder), **options))
    spec = JobSpec(asset="index/mine", fingerprint="f", output=str(folder / "out"), settings=settings)
    index.run(spec, SilentReporter())
    return read_table(str(folder / "out" / index.FILE))


def test_copies_of_a_datasets_images_are_found_and_other_images_are_not(tmp_path):
    rows = [{"question": f"{n}?", "images": [{"bytes": encoded(image(n)), "path": None}]} for n in range(2)]
    table = indexed(tmp_path, rows)
    assert table["prompt"].drop_null().to_pylist() == ["0?", "1?"]
    table = table.filter(table["prompt"].is_null())
    files = [encoded(image(1).resize((120, 90)), "JPEG"), encoded(image(1).resize((300, 300)), "WEBP")]
    looks = compute_signatures([*map(decode_for_measures, files), ImageOps.mirror(image(0)), image(2)])
    found = [find_original(Looks.of(table), looks, n, Overlap().max_distance) for n in range(4)]
    assert [None if n is None else table["item"][n].as_py() for n in found] == [
        "row 1",
        "row 1",
        "row 0",
        None,
    ]


def text_of(data):
    return base64.b64encode(data).decode()


@pytest.mark.parametrize("kind", ["JPEG", "PNG", "GIF", "WEBP", "TIFF", "BMP", "AVIF"])
def test_images_are_found_in_every_form(tmp_path, kind):
    data = encoded(image(0).resize((16, 12)), kind)
    text = text_of(data)
    (tmp_path / "my images").mkdir()
    (tmp_path / "my images/a.PNG").write_bytes(data)
    forms = [
        text,
        text.encode(),
        base64.encodebytes(data).decode(),
        base64.urlsafe_b64encode(data).decode().rstrip("="),
        [{"type": "image_url", "image_url": {"url": f"data:image/png;base64,{text}"}}],
        {"bytes": data, "path": "elsewhere.png", "width": 16},
        {"bytes": None, "path": "my images/a.PNG"},
        "my images/a.PNG",
    ]
    for form in forms:
        assert images_in({"question": LONG, "hash": "ab" * 32, "cell": form}, tmp_path) == [data]
    assert images_in({"cell": str([text, text]), "id": "cats/0020.png"}, tmp_path) == [data, data]


def test_a_column_of_base64_gives_the_same_index(tmp_path):
    data = encoded(image(0), "JPEG")
    tables = []
    for name, cell in {"bytes": data, "base64": text_of(data)}.items():
        (tmp_path / name).mkdir()
        tables.append(indexed(tmp_path / name, [{"question": "?", "image": cell}]))
    assert len(tables[0]) == 3
    assert tables[0].equals(tables[1])


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ([], "has no prompts and no images"),
        ([{"query": "?"}], "has no column 'question'.*one of query"),
        ([{"question": "?", "image": {"bytes": None, "path": "a.png"}}], "row 0 names the image 'a.png'"),
        ([{"question": "?", "image": "https://example.test/a.jpg?s=1"}], "names the image 'https://"),
        ([{"question": "?", "image": "../outside.png"}], "not in its folder"),
        ([{"question": "?", "image": b"\xff", "more": {"bytes": None, "path": "b"}}], "names the image 'b'"),
        ([{"question": "?", "image": text_of(encoded(image(0)))[:101]}], "an image of row 0 cannot be used"),
        ([{"question": "?", "image_id": "17"}], "no column has images.*`images: false`"),
    ],
)
def test_a_dataset_that_cannot_be_compared_with_is_refused(tmp_path, rows, message):
    image(0).save(tmp_path / "outside.png")
    (folder := tmp_path / "dataset").mkdir()
    with pytest.raises(UserError, match=message):
        indexed(folder, rows)
    if rows and "question" in rows[0]:
        assert indexed(folder, rows, images=False)["prompt"].to_pylist() == ["?"]


def test_a_name_means_one_dataset_in_all_families():
    def score(family, path):
        options = f"{{datasets: {{mine: {{path: {path}}}}}}}"
        return f"curation.{family}.scores.seen={{target: 'builtin:benchmarks', options: {options}}}"

    def recipe(other):
        return read_recipe(ALL_FAMILIES, [score("t2i", "a/a"), score("edit", other)])

    assert "seen" in recipe("a/a").curation.edit.scores
    with pytest.raises(UserError, match="another dataset 'mine'"):
        recipe("b/b")


BENCHMARKS = {
    "shapes": Benchmark(kind="scenes"),
    "qa": LmmsEval(kind="lmms_eval", python="/p", tasks=["mme"]),
}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"skip": ["qa"]}, ["shapes"]),
        ({"skip": ["mme"]}, ["shapes"]),
        ({"datasets": {"mme": {"path": "owner/mme"}}}, ["shapes", "mme"]),
        ({}, "only lmms-eval has the items of mme"),
        ({"skip": ["qa", "shape"]}, "`skip` names 'shape'"),
        ({"skip": ["qa", "shapes"]}, "nothing to compare with"),
    ],
)
def test_no_benchmark_is_left_out_unasked(options, expected):
    if isinstance(expected, list):
        assert list(Overlap(**options).among(BENCHMARKS)) == expected
        return
    with pytest.raises(ValueError, match=expected):
        Overlap(**options).among(BENCHMARKS)
