"""`nextscale inspect`, and the line that a run gives for a source of the wrong kind."""

import gzip
import io
import itertools
import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml
from PIL import Image
from tests.unfitted import draft

from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource, JsonlSource, PairsSource, Sources
from nextscale.pipelines.cli.main import main

Image.new("RGB", (8, 6)).save(_buffer := io.BytesIO(), "JPEG")
JPEG, URL, CAT = _buffer.getvalue(), "http://example.invalid/0.jpg", "a black cat"


def parquet(**row):
    pq.write_table(pa.Table.from_pylist([row]), buffer := io.BytesIO())
    return buffer.getvalue()


def tar(members):
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for name, content in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(content)
            archive.addfile(header, io.BytesIO(content))
    return buffer.getvalue()


def zipped(members):
    with zipfile.ZipFile(buffer := io.BytesIO(), "w") as archive:
        for name, content in members.items():
            archive.writestr(name, content)
    return buffer.getvalue()


def line(**row):
    return json.dumps(row).encode()


PAIR = {"0.jpg": JPEG, "0.txt": CAT.encode()}
TURNS = [{"from": "human", "value": CAT}, {"from": "gpt", "value": "<gen_image>"}]
MESSAGES = [
    {"role": "user", "content": [{"type": "image_url", "image_url": {"url": "0.jpg"}}]},
    {"role": "assistant", "content": CAT},
]

LAYOUTS = {
    "pairs": ("t2i folder", PAIR),
    "no extension": ("t2i folder", {"0": JPEG, "0.txt": CAT}),
    "imagefolder": ("t2i folder", {"a/0.jpg": JPEG, "a/metadata.csv": f"file_name,text\n0.jpg,{CAT}\n"}),
    "live photo": ("t2i folder", PAIR | {"0.mov": JPEG * 9}),
    "zip": ("t2i folder", {"a.zip": zipped(PAIR)}),
    "img2dataset": (
        "t2i webdataset",
        {"0.tar": tar(PAIR), "0.parquet": parquet(url=URL, caption=CAT * 9999)},
    ),
    "img2dataset's files": ("t2i folder", {"0/0.jpg": JPEG, "0/0.txt": CAT, "0.parquet": parquet(url=URL)}),
    "key": ("t2i webdataset", {"a.tgz": gzip.compress(tar({"0.jpg": JPEG, "0.json": line(prompt=CAT)}))}),
    "hub": (
        "t2i parquet",
        {"a.parquet": parquet(png={"bytes": JPEG}, id="1", alt=CAT), "logo.png": JPEG * 99},
    ),
    "two tables": (
        "t2i parquet",
        {"a/0.parquet": parquet(image=JPEG, text=CAT), "0/0.parquet": parquet(url=URL)},
    ),
    "spark": ("t2i parquet", {"0.parquet": parquet(jpg=JPEG, text=CAT), "_SUCCESS": ""}),
    "catalog": ("t2i common_catalog", {"a.parquet": parquet(jpg=JPEG, blip2_caption=CAT)}),
    "laion": ("t2i urls", {"a.parquet": parquet(URL=URL, TEXT=CAT)}),
    "cc3m": ("t2i urls", {"a.tsv": f"{CAT}\t{URL}\n" * 2}),
    "coyo": ("t2i coyo", {"a.parquet": parquet(url=URL, text=CAT, clip_similarity_vitb32=0.3)}),
    "pages": ("subject omnicorpus", {"a.parquet": parquet(images=[None, URL], texts=[CAT, None])}),
    "videos": ("video folder", {"0.mp4": "x", "0.txt": CAT, "0.jpg": JPEG}),
    "video tars": ("video webdataset", {"a.tar": tar({"0.mp4": b"x", "0.txt": CAT.encode()})}),
    "koala": (
        "video koala",
        {"a.csv": f'videoID,url,timestamp,caption\na_0,,"[0, 3]",{CAT}\n', "a.mp4": JPEG},
    ),
    "texts": ("text jsonl", {"a.jsonl.gz": gzip.compress(line(content=CAT))}),
    "web texts": (
        "text megamath",
        {"a.parquet": parquet(text=CAT, url="http://example.invalid/")},
    ),
    "dialogues": (
        "understanding llava_onevision",
        {"a.parquet": parquet(image={"bytes": JPEG}, conversations=TURNS, data_source="a")},
    ),
    "realedit": (
        "edit realedit",
        {"a.csv": f"input_image_name,instruction,output_image_name\n0.jpg,{CAT},0.jpg\n", "0.jpg": JPEG},
    ),
    "uniworld": (
        "edit uniworld",
        {
            "data.txt": "im,a.json,true\n",
            "a.json": json.dumps([{"image": ["0.jpg", "0.jpg"], "conversations": TURNS}]),
            "im/0.jpg": JPEG,
        },
    ),
    "control and target": ("edit pairs", {"control/0.jpg": JPEG, "target/0.jpg": JPEG, "target/0.txt": CAT}),
    "nested pairs": (
        "edit pairs",
        {"a/before/0_0.jpg": JPEG, "a/after/0.jpg": JPEG, "a/after/0.caption": CAT},
    ),
    "edit table": (
        "edit table",
        {"a.parquet": parquet(input_image=JPEG, mask=JPEG, edited=JPEG, prompt=CAT)},
    ),
    "edit imagefolder": (
        "edit table",
        {"metadata.csv": f"source_file_name,file_name,instruction\n0.jpg,0.jpg,{CAT}\n", "0.jpg": JPEG},
    ),
    "questions": ("understanding table", {"a.parquet": parquet(image=JPEG, question="What?", answer=CAT)}),
    "content parts": ("understanding table", {"a.jsonl": line(messages=MESSAGES), "0.jpg": JPEG}),
    "video table": ("video table", {"a.parquet": parquet(video=b"x", caption=CAT)}),
    "text table": ("text table", {"a.csv": f"id,content\n1,{CAT}\n"}),
    "triplets": (
        "thinking jsonl",
        {"a.jsonl": line(image="0.jpg", instruction=CAT, reasoning="a"), "0.jpg": JPEG},
    ),
}


def write(folder, files):
    for name, content in files.items():
        storage.publish_bytes(f"{folder}/{name}", content if isinstance(content, bytes) else content.encode())
    return folder


@pytest.fixture
def inspect(tmp_path, monkeypatch, capsys):
    """The command in this process; returns its exit code, stdout and stderr."""
    monkeypatch.chdir(tmp_path)

    def run(*arguments):
        capsys.readouterr()
        monkeypatch.setattr(sys, "argv", ["nextscale", "inspect", *map(str, arguments)])
        return (main(), *capsys.readouterr())

    return run


def pasted(tmp_path, command):
    """The recipe that `nextscale run` makes of the `--set` in a line."""
    words = shlex.split(command[command.index("--set ") :])
    settings = [value for option, value in itertools.pairwise(words) if option == "--set"]
    return draft(str(tmp_path / "home"), "folder", settings).recipe


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_layout_is_recognised_and_the_printed_lines_read_it(inspect, tmp_path, layout):
    (family, kind), folder = LAYOUTS[layout][0].split(), write(tmp_path / "it's: a #1, é", LAYOUTS[layout][1])
    code, out, err = inspect(folder, "--json")
    assert (code, err) == (0, "")
    result = json.loads(out)
    assert (result["family"], result["source"]["kind"]) == (family, kind)
    assert CAT in result["examples"][0]["caption"]
    assert result["problems"] == {}
    assert [path.name for path in tmp_path.iterdir()] == [folder.name]
    recipe = pasted(tmp_path, result["command"])
    source = recipe.sources.given()[family]
    assert list_shards(family, source)
    lines = {"t2i": {"uri": "."}} | yaml.safe_load(result["recipe"])["sources"]
    assert Sources.model_validate(lines).given()[family] == source
    assets = job_assets(recipe)
    assert families_read(assets, select(assets, result["command"].split()[-1], upstream=True)) == [family]


@pytest.mark.parametrize("captioned", [False, True])
def test_a_captioning_model_is_proposed_only_without_captions(inspect, tmp_path, captioned):
    files = {name: data for name, data in PAIR.items() if captioned or not name.endswith(".txt")}
    result = json.loads(inspect(write(tmp_path / "in", files), "--json")[1])
    assert pasted(tmp_path, result["command"]).vlm.kind == ("source" if captioned else "transformers")
    assert ("vlm" in yaml.safe_load(result["recipe"])) != captioned


@pytest.mark.parametrize(
    "layout", ["img2dataset", "key", "catalog", "laion", "cc3m", "video tars", "texts", "spark"]
)
def test_a_source_of_the_wrong_kind_is_one_line_with_the_setting(tmp_path, layout):
    (family, kind), folder = LAYOUTS[layout][0].split(), write(tmp_path / "in", LAYOUTS[layout][1])
    for uri in (folder, folder / next(iter(LAYOUTS[layout][1]))):
        with pytest.raises(UserError, match=f"--set 'sources.{family}=") as caught:
            list_shards("t2i", FolderSource(uri=str(uri)))
        source = pasted(tmp_path, str(caught.value)).sources.given()[family]
        assert source.kind == kind
        assert list_shards(family, source)


def test_the_right_format_with_other_contents_is_one_line_with_the_setting(tmp_path):
    folder = write(tmp_path / "in", {"a.jsonl": line(url=URL, caption=CAT)})
    with pytest.raises(UserError, match=r"found URLs of images.*kind: urls"):
        list_shards("t2i", JsonlSource(uri=str(folder)))


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({}, "no such folder"),
        ({"README.md": "x"}, "no data recognised (other files: 1), such as README.md"),
        ({".a.jpg": JPEG}, "such as .a.jpg (hidden"),
        ({"a.7z.001": "x", "a.rar": "x"}, "2 RAR or 7z archives. Unpack"),
        ({"a.arrow": "x", "state.json": "{}"}, "1 Arrow file with damage"),
        ({"a.parquet": "version https://git-lfs.github.com/spec/v1\n" + "0" * 90}, "git lfs pull"),
        ({"a.csv": f"path,caption\n../0.jpg,{CAT}\n"}, "also contains the files that they name"),
        ({"a.parquet": "cut off"}, "1 Parquet file with damage"),
        ({"a.parquet": parquet(audio=b"x", speaker=1)}, "the columns audio, speaker"),
        ({"a.tar": tar({"0.jpg": JPEG, "metadata.csv": b""})}, "Unpack"),
        ({f"{n}.txt": CAT for n in range(4)}, "sources.text"),
    ],
)
def test_nothing_to_read_is_one_line(inspect, tmp_path, files, words):
    code, out, err = inspect(write(tmp_path / "in", files))
    assert (code, out, err.count("\n")) == (1, "", 1)
    assert words in err


def test_the_user_chooses_family_kind_and_columns(inspect, tmp_path):
    table = parquet(image=JPEG, caption="one", other=CAT)
    folder = write(tmp_path / "in", {"a.parquet": table, "b.mp4": "x"})
    assert CAT not in inspect(folder)[1]
    assert CAT in inspect(folder, "--kind", "parquet", "--set", "caption_column=other")[1]
    assert "video: {kind: folder" in inspect(folder, "--family", "video")[1]
    for wrong in (
        ["--family", "text"],
        ["--family", "x"],
        ["--kind", "x"],
        ["--set", "x=1"],
        ["--kind", "koala"],
    ):
        code, _, err = inspect(folder, *wrong)
        assert (code, err.count("\n")) == (1, 1)
        assert "defect" not in err


@pytest.mark.parametrize(
    ("files", "families"),
    [
        (LAYOUTS["control and target"][1], ["edit", "t2i"]),
        ({"a/0.jpg": JPEG, "b/0.jpg": JPEG, "b/0.txt": CAT}, ["t2i", "edit"]),
        ({"train/0.jpg": JPEG, "test/0.jpg": JPEG}, ["t2i"]),
        ({"images/0.jpg": JPEG, "masks/0.jpg": JPEG}, ["t2i"]),
        (dict.fromkeys(["dog/0.jpg", "dog/1.jpg", "vase/2.jpg", "vase/3.jpg"], JPEG), ["t2i", "subject"]),
        (LAYOUTS["edit table"][1], ["edit", "t2i"]),
        ({"a.parquet": parquet(image=JPEG, conditioning_image=JPEG, text=CAT)}, ["t2i", "edit"]),
        ({"a.parquet": parquet(image=JPEG, mask=JPEG, text=CAT)}, ["t2i"]),
        ({"metadata.csv": f"file_name,start,end,text\n0.mp4,5,8,{CAT}\n", "0.mp4": "x"}, ["video", "video"]),
    ],
)
def test_every_plausible_reading_is_shown_and_works(inspect, tmp_path, files, families):
    folder = write(tmp_path / "in", files)
    result = json.loads(inspect(folder, "--json")[1])
    assert [result["family"], *(one["family"] for one in result["alternatives"])] == families
    shown = [line for line in inspect(folder)[1].splitlines() if line.startswith("  as ")]
    for line, family in zip(shown, families[1:], strict=True):
        assert list_shards(family, pasted(tmp_path, line).sources.given()[family])
        assert json.loads(inspect(folder, "--family", family, "--json")[1])["family"] == family


@pytest.mark.parametrize("options", [["--family", "edit"], ["--family", "edit", "--kind", "table"]])
def test_a_table_that_fits_nothing_gives_its_columns_and_a_mapping_to_fill_in(inspect, tmp_path, options):
    folder = write(tmp_path / "in", {"a.jsonl": line(x="0", y="1", z=CAT), "0.jpg": JPEG, "1.jpg": JPEG})
    code, _, err = inspect(folder, *options)
    assert (code, err.count("\n")) == (1, 1)
    assert "The columns are x, y, z" in err
    mapping = re.search(r"--family edit --set '.*?'", err)[0]
    for column in "xyz":
        mapping = mapping.replace("COLUMN", f'"{column}"', 1)
    result = json.loads(inspect(folder, *shlex.split(mapping), "--json")[1])
    assert (result["examples"][0]["caption"], result["examples"][0]["about"]) == (CAT, "8x6, 8x6")


def test_the_default_kind_of_edits_on_a_table_is_one_line_with_the_mapping(tmp_path):
    folder = write(tmp_path / "in", LAYOUTS["edit table"][1])
    with pytest.raises(UserError, match=r"--set 'sources\.edit=") as caught:
        list_shards("edit", PairsSource(uri=str(folder)))
    assert pasted(tmp_path, str(caught.value)).sources.edit.columns.after == "edited"


def test_a_sidecar_that_is_not_json_is_a_problem(inspect, tmp_path):
    result = json.loads(inspect(write(tmp_path / "in", {"0.jpg": JPEG, "0.json": "{"}), "--json")[1])
    assert result["problems"] == {"unreadable_metadata": 1}


def test_one_tar_some_tars_and_the_cache_of_the_hub(inspect, tmp_path):
    folder = write(tmp_path / "in", {f"{n}.tar": tar(PAIR) for n in range(3)})
    for uri, records in ((folder, 3), (folder / "1.tar", 1), (folder / "{0..1}.tar", 2)):
        result = json.loads(inspect(uri, "--json")[1])
        assert (result["records"], result["files"]["warning"]) == (records, None)
    cache = write(tmp_path / "cache", {"blobs/1": JPEG, "snapshots/abc/README.md": "x"})
    os.symlink("../../blobs/1", cache / "snapshots/abc/0.jpg")
    assert json.loads(inspect(cache, "--json")[1])["source"]["uri"] == f"{cache}/snapshots/abc"


def test_names_and_captions_stay_text(inspect, tmp_path):
    evil = "[bold]\x1b]0;a\x07\x9b\u202e\n"
    folder = write(
        tmp_path / evil, {f"{evil}.jpg": JPEG, f"{evil}.txt": evil[:6] + "\u202e", f"{evil}.7z.001": "x"}
    )
    code, out, _ = inspect(folder)
    assert code == 0
    assert r"[bold]\x1b]0;a\x07\x9b\u202e\n.jpg (8x6)" in out
    assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]", out + inspect(folder / "gone")[2])
    assert pasted(tmp_path, out.splitlines()[-1]).sources.t2i.uri == str(folder)


@pytest.mark.integration
def test_a_bucket(inspect, s3_root):
    write(f"{s3_root}/in", LAYOUTS["imagefolder"][1])
    for uri in (f"{s3_root}/in/", f"{s3_root}/in/a/metadata.csv"):
        assert f"0.jpg (8x6)\n    {CAT}\n" in inspect(uri)[1]


@pytest.mark.integration
def test_it_loads_nothing_heavy(tmp_path):
    program = (
        "import sys; from nextscale.pipelines.cli.main import main;"
        "print(main(), *{'torch', 'ray', 'dagster', 'cv2'} & {*sys.modules})"
    )
    command = [sys.executable, "-c", program, "inspect", write(tmp_path, PAIR)]
    assert subprocess.run(command, capture_output=True, text=True).stdout.splitlines()[-1] == "0"
