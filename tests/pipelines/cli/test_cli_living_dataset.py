"""A source that changes, images that are taken down, and exports that other tools load."""

import json
import random
import shutil
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import datasets
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import webdataset
from PIL import Image
from tests.jobs.curate.t2i.clean import jpeg, texture

import nextscale
from nextscale.infra.files import storage

pytestmark = pytest.mark.usefixtures("ray_session")

PLUGIN = """
def seen(images, captions):
    with open({log!r}, "a") as log:
        log.writelines(f"{{one}}\\n" for one in captions)
    return [one.width for one in images]

def photos():
    for number in range(3):
        with open(__file__.replace("mine.py", f"images/{{number}}.jpg"), "rb") as file:
            yield {{"image": file.read(), "caption": f"photo {{number}}"}}

def unsafe(metadata):
    return [one.get("punsafe", 0.0) for one in metadata]
"""


def photo(number):
    return texture(np.random.default_rng(number), 96, 80)


def add(folder, name, number, caption=None, data=None):
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.jpg").write_bytes(data or jpeg(photo(number)))
    (folder / f"{name}.txt").write_text(caption or f"photo {number}")


def move(folder, name, new=None):
    for file in (folder / f"{name}.jpg", folder / f"{name}.txt"):
        file.rename(file.with_stem(new)) if new else file.unlink()


def project(home, source, *settings):
    own = [f"sources.t2i.uri={source}", "sources.t2i.shard_records=3", "sources.t2i.drop_shards=2"]
    return nextscale.Project("finetune", home, [*own, "replay.share=0", *settings])


def exported(in_process, home, out):
    done = in_process("export-dataset", "--home", str(home), "-o", str(out))
    assert done.returncode == 0, done.stderr
    rows = map(json.loads, (out / "metadata.jsonl").read_text().splitlines())
    return {row["source"]: (row, (out / row["file_name"]).read_bytes()) for row in rows}


def forget(in_process, *arguments):
    done = in_process("forget", *arguments, "--yes")
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_after_any_changes_the_export_is_that_of_a_new_home_less_the_forgotten(tmp_path, in_process):
    rng, folder, home = random.Random(0), tmp_path / "images", tmp_path / "home"
    shown, forgotten = {f"{n:02d}": n for n in range(0, 14, 2)}, set()
    for name, number in shown.items():
        add(folder, name, number)
    for turn in range(3):
        project(home, folder).build("t2i/captioned")
        forget(in_process, f"{(gone := rng.choice(sorted(shown)))}.jpg")
        forgotten.add(shown[gone])
        for change in rng.sample(["add", "add", "return", "delete", "rename", "recaption"], 5):
            name, free = (
                rng.choice(sorted(shown)),
                rng.choice(sorted({f"{n:02d}" for n in range(14)} - shown.keys())),
            )
            if change in ("add", "return"):
                shown[free] = rng.randrange(100, 10**6) if change == "add" else rng.choice(sorted(forgotten))
                add(folder, free, shown[free], f"new {turn}", jpeg(photo(shown[free]), rng.randrange(60, 95)))
            elif change == "recaption":
                (folder / f"{name}.txt").write_text(f"caption {turn}")
            else:
                move(folder, name, free if change == "rename" else None)
                number = shown.pop(name)
                shown |= {free: number} if change == "rename" else {}
    for one in (home, tmp_path / "new"):
        project(one, folder).build("t2i/captioned")
    new = exported(in_process, tmp_path / "new", tmp_path / "all")
    wanted = {name: one for name, one in new.items() if shown[name[:2]] not in forgotten}
    assert 0 < len(wanted) < len(new)
    assert exported(in_process, home, tmp_path / "out") == wanted


def test_a_change_costs_only_its_records_and_gives_the_bytes_of_a_new_home(tmp_path, in_process):
    folder, home, log = tmp_path / "images", tmp_path / "home", tmp_path / "seen.log"
    for number in range(9):
        add(folder, str(number), number)
    (tmp_path / "mine.py").write_text(PLUGIN.format(log=str(log)))
    settings = [
        'curation.t2i.scores.seen={target: "mine.py:seen", min: 0}',
        "curation.blur_faces={model: null}",
    ]
    project(home, folder, *settings).build("tokens/t2i")
    move(folder, "1")
    move(folder, "2", "9")
    add(folder, "5", 5, "another caption")
    states = {one.asset: one.state for one in project(home, folder, *settings).status()}
    assert (states["t2i/captioned"], states["tokens/t2i"], states["tokenizer/joint"]) == (
        "stale",
        "stale",
        "fresh",
    )
    assert "1.jpg" not in exported(in_process, home, tmp_path / "early")

    # A result that was tampered with shows where it is reused.
    marked = shutil.copytree(home, tmp_path / "marked")
    for pattern, column in (
        ("curated/t2i/scored/*/*/data/*.scores", "contrast"),
        ("tokens/*/*/*/data/0*", "pairs"),
    ):
        for file in marked.glob(f"{pattern}.parquet"):
            table = pq.read_table(file)
            number = table.schema.get_field_index(column)
            pq.write_table(
                table.set_column(
                    number, table.field(number), pa.array([7] * len(table), table.field(number).type)
                ),
                file,
            )
    log.write_text("")
    project(marked, folder, *settings).build("tokens/t2i")
    assert log.read_text() == "another caption\n"
    assert project(marked, folder, *settings).catalogue("t2i/scored")["contrast"].to_pylist() == [7] * 8
    assert project(marked, folder, *settings).catalogue("tokens/t2i")["pairs"].to_pylist().count(7) == 7

    def files(one):
        outputs = project(one, folder, *settings).build("tokens/t2i").outputs
        found = (Path(out.folder) for out in outputs if out.asset in ("t2i/captioned", "tokens/t2i"))
        return [file.read_bytes() for place in found for file in sorted(place.glob("data/*"))]

    assert files(home) == files(tmp_path / "new")


def test_a_source_that_is_gone_or_empty_has_deleted_nothing(tmp_path, in_process):
    folder, home = tmp_path / "images", tmp_path / "home"
    add(folder, "a", 0)
    project(home, folder).build("t2i/captioned")
    folder.rename(tmp_path / "unmounted")
    for why in ("no such folder", "no images found"):
        done = in_process("run", "--select", "t2i/captioned")
        assert (done.returncode, done.stderr.count("\n"), why in done.stderr) == (1, 1, True)
        assert "cannot be checked for changes" in in_process("status").stdout
        assert list(exported(in_process, home, tmp_path / why)) == ["a.jpg"]
        folder.mkdir(exist_ok=True)
    (row,) = datasets.load_dataset(str(tmp_path / why), split="train", cache_dir=str(tmp_path / "cache"))
    assert (row["image"].size, row["license"], row["author"]) == ((96, 80), "unknown", "")


def test_a_purge_leaves_no_pixel_also_after_a_kill(tmp_path, in_process, monkeypatch):
    folder, home = tmp_path / "images", tmp_path / "home"
    for number in range(4):
        add(folder, str(number), number)
    add(folder, "small", 1, "a copy", jpeg(photo(1).resize((80, 66)), 50))
    own = project(home, folder, "stages.finetune.packing.max_tokens=300")
    own.build("packs/finetune")
    rows = (
        row
        for file in home.glob("curated/t2i/scored/*/*/data/*.scores.parquet")
        for row in pq.read_table(file).to_pylist()
    )
    thumbnails = {row["source"]: row["thumbnail"] for row in rows}

    def holders(name):
        found, traces = set(), ((folder / name).read_bytes(), thumbnails[name])
        for file in filter(Path.is_file, home.rglob("*")):
            table = pq.read_table(file) if file.suffix == ".parquet" else None
            cells = table["thumbnail"].to_pylist() if table and "thumbnail" in table.column_names else []
            found |= (
                {file.suffix} if any(one in file.read_bytes() or one in cells for one in traces) else set()
            )
        return found

    def sheets_in_history():
        return sum(b"data:image" in file.read_bytes() for file in home.glob("dagster/**/*.db*"))

    assert holders("1.jpg") == {".tar", ".parquet"}
    assert sheets_in_history()
    with monkeypatch.context() as killed:
        remove = storage.remove
        killed.setattr(storage, "remove", lambda uri: 1 / 0 if uri.endswith(".tar") else remove(uri))
        assert in_process("forget", "1.jpg", "--purge", "--yes").returncode == 1
    assert "purged from" in forget(in_process, "1.jpg", "--purge")
    assert holders("1.jpg") == holders("small.jpg") == set()
    assert not sheets_in_history()
    assert not list(home.glob("curated/**/pictures/*")) + list(home.glob("packs/*/*"))
    tokens = [pq.read_table(one)["source"].to_pylist() for one in home.glob("tokens/*/*/*/data/0*")]
    assert sorted(name for some in tokens for name in some) == ["0.jpg", "2.jpg", "3.jpg"]
    own.build("packs/finetune")
    assert holders("1.jpg") == set()
    assert sorted(exported(in_process, home, tmp_path / "out")) == ["0.jpg", "2.jpg", "3.jpg"]
    assert "forgotten" in in_process("trace", "1.jpg").stdout
    forget(in_process, "1.jpg", "--purge")
    assert own.folders("tokens/t2i")  # nothing of it is there to remove


@pytest.mark.parametrize("kind", ["urls", "plug-in"])
def test_a_purge_reaches_the_copy_that_the_home_made_of_its_source(kind, tmp_path, in_process):
    folder, home = tmp_path / "images", tmp_path / "home"
    for number in range(3):
        add(folder, str(number), number)
    (tmp_path / "mine.py").write_text(PLUGIN.format(log=""))
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        rows = [f"http://127.0.0.1:{server.server_port}/{n}.jpg,photo {n}" for n in range(3)]
        (tmp_path / "urls").mkdir()
        (tmp_path / "urls/list.csv").write_text("\n".join(["url,caption", *rows]))
        source = {
            "urls": "{kind: urls, uri: urls, fetch: {private_addresses: true}}",
            "plug-in": '{target: "mine.py:photos"}',
        }[kind]
        own = nextscale.Project("finetune", home, [f"sources.t2i={source}"])
        own.build("t2i/captioned")
        server.shutdown()

    def copies():
        tables = (pq.read_table(one) for one in home.rglob("*.records.parquet"))
        stored = [one.read_bytes() for one in home.rglob("*.tar")]
        stored += [cell or b"" for table in tables for cell in table["image"].to_pylist()]
        return sum((folder / "1.jpg").read_bytes() in one for one in stored)

    assert copies() == 2
    forget(in_process, own.catalogue("t2i/captioned")["source"][1].as_py(), "--purge")
    own.build("t2i/captioned")
    assert copies() == 0
    rows = [row for row, _ in exported(in_process, home, tmp_path / "out").values()]
    assert sorted(row["text"] for row in rows) == ["photo 0", "photo 2"]
    assert all(row["origin"].startswith("http") == (kind == "urls") for row in rows)


def test_a_purge_and_clean_reach_the_images_that_were_imported_from_a_table(tmp_path, in_process):
    for number in range(3):
        add(tmp_path / "images", str(number), number)
    images, home = [(tmp_path / f"images/{n}.jpg").read_bytes() for n in range(3)], tmp_path / "home"
    (tmp_path / "table").mkdir()
    own = nextscale.Project("finetune", home, ["sources.t2i={kind: parquet, uri: table}"])

    def update(name, numbers):
        rows = [{"image": images[n], "caption": f"photo {n}"} for n in numbers]
        pq.write_table(pa.Table.from_pylist(rows), tmp_path / "table" / name)
        own.build("t2i/scored")

    def list_copies():
        rows = (row for one in home.rglob("*.records.parquet") for row in pq.read_table(one).to_pylist())
        return sorted(images.index(row["media"][0]["data"]) for row in rows)

    update("a.parquet", [0])
    update("a.parquet", [0, 2])
    assert list_copies() == [0, 0, 2]
    assert in_process("clean", "--yes").returncode == 0
    assert list_copies() == [0, 2]
    update("b.parquet", [1])
    forget(in_process, "b.parquet#000000000", "--purge")
    assert list_copies() == [0, 2]
    update("b.parquet", [1])
    assert list_copies() == [0, 2]


def test_a_document_that_is_made_later_from_a_forgotten_image_is_in_no_pack(tmp_path, in_process):
    for number in range(3):
        add(tmp_path / "images", str(number), number)
    project(tmp_path / "home", tmp_path / "images").build("t2i/captioned")
    forget(in_process, "1.jpg")
    described = "curation.understanding={inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}"
    own = project(
        tmp_path / "home", tmp_path / "images", described, "stages.finetune.mixture={understanding: 1}"
    )
    counts = own.build("packs/finetune").outputs[-1].counts
    assert (counts.kept, counts.rejected) == (2, {"forgotten": 1})


@pytest.fixture(scope="module")
def credited(ray_session, tmp_path_factory):
    """A home with redaction and licences, and its warnings."""
    root = tmp_path_factory.mktemp("credited")
    (exif := Image.Exif())[315] = "owner@example.org"
    exif.get_ifd(0x8825).update({1: "N", 2: (1.0, 2.0, 3.0)})
    (root / "images").mkdir()
    licences = ["CC BY 4.0"] * 4 + ["All rights reserved"] * 6
    for number, licence in enumerate(licences):
        suffix = ("jpg", "png", "avif")[number % 3]
        photo(number).save(root / f"images/{number}.{suffix}", exif=exif)
        said = {
            "caption": f"photo {number}",
            "license": licence,
            "author": "Ann",
            "url": f"https://a.test/{number}",
        }
        (root / f"images/{number}.json").write_text(json.dumps(said) if number != 3 else "{no")
    (root / "mine.py").write_text(PLUGIN.format(log=""))
    settings = [
        "sources.t2i.drop_shards=9",
        "curation.redact={}",
        'curation.t2i.scores.unlicensed={target: "builtin:licence", options: {allow: [by], default: by}}',
        f'curation.t2i.scores.nsfw={{target: "{root}/mine.py:unsafe", of: metadata, max: 0.5}}',
    ]
    return root / "home", project(root / "home", root / "images", *settings).build("t2i/captioned").warnings


def test_filters_that_do_nothing_or_nearly_all_are_told(credited):
    said = "\n".join(credited[1])
    assert "6 of 10 records are rejected as unlicensed" in said
    assert "have the score 0.0, as if its key were missing. Their metadata has the keys author" in said
    assert "3.jpg: its .json is not a JSON object" in said
    assert "states a licence" not in said


@pytest.mark.parametrize("form", ["imagefolder", "webdataset", "parquet"])
def test_an_export_loads_with_its_credits_and_without_exif(credited, form, in_process, tmp_path):
    assert (
        in_process("export-dataset", "--home", str(credited[0]), "-o", "out", "--format", form).returncode
        == 0
    )
    rows = list(
        datasets.load_dataset(str(tmp_path / "out"), split="train", cache_dir=str(tmp_path / "cache"))
    )
    if form == "webdataset":
        rows = [row["json"] | {"image": row["jpg"], "text": row["txt"]} for row in rows]
        samples = webdataset.WebDataset(str(tmp_path / "out/data/train-00000.tar"), shardshuffle=False)
        assert [text for _, text in samples.decode("pil").to_tuple("jpg", "txt")] == [
            row["text"] for row in rows
        ]
    assert sorted((row["text"], row["license"], row["author"], row["origin"]) for row in rows) == [
        (f"photo {number}", "cc-by-4.0", "Ann", f"https://a.test/{number}") for number in range(3)
    ]
    assert all(row["image"].size == (96, 80) and not row["image"].getexif() for row in rows)
    card = (tmp_path / "out/README.md").read_text()
    assert "| `cc-by-4.0` | 3 |" in card
    assert str(credited[0].parent) not in card


def test_a_webdataset_pipeline_has_no_forgotten_record(credited, in_process, tmp_path):
    own = nextscale.Project(home=shutil.copytree(credited[0], tmp_path / "home"))
    loader = webdataset.WebLoader(own.webdataset(seed=0), batch_size=None, num_workers=2)
    assert len({one["__key__"] for one in loader}) == len(list(loader)) == 3
    forget(in_process, "2.avif")
    pairs = list(own.webdataset(seed=1).decode("pil").to_tuple("0.jpg;0.png", "json"))
    assert sorted((image.size, one["metadata"]["source"]) for image, one in pairs) == [
        ((96, 80), "0.jpg"),
        ((96, 80), "1.png"),
    ]
    with pytest.raises(nextscale.UserError, match="Use one of t2i/captioned"):
        own.webdataset("t2i/filtered")
