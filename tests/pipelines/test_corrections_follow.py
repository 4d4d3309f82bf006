"""Corrections and takedowns follow their records while the source's files change."""

import io
import json
import shutil
import unicodedata
from pathlib import Path

import av
import pytest
from PIL import Image, PngImagePlugin
from tests.pipelines.pages.test_pages import visit
from tests.pipelines.test_corrections import read_texts
from tests.shipped_recipes import ALL_FAMILIES

import nextscale
from nextscale.assets.home.corrections import add_actions, read_corrections
from nextscale.assets.home.forgotten import Forgotten, add_forgotten
from nextscale.infra.errors import UserError
from nextscale.jobs.curate.corrections.log import Correction, Target
from nextscale.jobs.curate.corrections.texts import finish_texts
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.pipelines.cli.forget import forget
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.data import correction_warnings
from nextscale.pipelines.workspace.home import resume

LOOSE = {"min_side": 48, "min_entropy": 0, "min_sharpness": 0, "max_border": 1, "max_frame": 1}


def draw(seed):
    return Image.open(io.BytesIO(make_sample(0, seed, 64).png))


def write_image(path, seed, caption=None, side=64):
    path.parent.mkdir(parents=True, exist_ok=True)
    draw(seed).resize((side, side)).save(path)
    if caption:
        path.with_suffix(".txt").write_text(caption)


def add_tag(path):
    """Change a file's metadata, but not its pixels."""
    if path.suffix == ".jpg":
        exif, data = Image.Exif(), path.read_bytes()
        exif[0x013B] = "a photographer"
        block = exif.tobytes()
        path.write_bytes(data[:2] + b"\xff\xe1" + (len(block) + 2).to_bytes(2) + block + data[2:])
    else:
        (info := PngImagePlugin.PngInfo()).add_text("Rating", "5")
        Image.open(io.BytesIO(path.read_bytes())).save(path, pnginfo=info)


def start(root, home="home"):
    settings = {
        "sources.t2i.uri": str(root / "images"),
        "curation.t2i.filters": LOOSE,
        "curation.t2i.captions.template": "sks, {caption}",
        "curation.t2i.topics": {"by": "caption", "taxonomy": {"kites": ["kite"], "boats": ["boat"]}},
        "curation.t2i.balance.max_share": 1,
        "replay": None,
    }
    return nextscale.Project("finetune", root / home, settings)


@pytest.fixture(scope="module")
def curated(ray_session, tmp_path_factory):
    root = tmp_path_factory.mktemp("followed")
    for number in range(7):
        write_image(root / f"images/{number}.jpg", number, f"kite number {number}")
    write_image(root / "images/small.png", 7, "a small boat", side=20)
    write_image(root / "images/fair.png", 8, "a fair kite", side=200)
    start(root).run("t2i/captioned")
    return root


@pytest.fixture
def project(curated, tmp_path):
    shutil.copytree(curated, tmp_path, dirs_exist_ok=True, symlinks=True)
    return nextscale.Project(home=tmp_path / "home")


def run(project, select="t2i/corrected"):
    """Build the corrected documents, and return the warnings about corrections."""
    return "\n".join(line for line in project.run(select).warnings if "correction" in line)


def test_corrections_follow_the_pixels_in_this_home_and_in_a_new_one(project, tmp_path):
    images, untidy = tmp_path / "images", unicodedata.normalize("NFD", " sks,  a kite\u00a0at a café\n")
    rows = [{"record": f"{number}.jpg", "action": "reject"} for number in (0, 1, 2)]
    rows += [{"record": "3.jpg", "text": "a blue boat"}, {"record": "4.jpg", "text": untidy}]
    project.correct([*rows, {"record": "small.png", "action": "keep"}])
    forget(["5.jpg"], yes=True, home=project.home)
    for name in ("0", "4", "5", "small"):
        (images / f"{name}.txt").write_text("an edited boat")
    for name in ("1.jpg", "4.jpg", "5.jpg", "small.png"):
        add_tag(images / name)
    for old, new in (
        ("1.jpg", "z.jpg"),
        ("1.txt", "z.txt"),
        ("2.jpg", "x"),
        ("3.jpg", "2.jpg"),
        ("x", "3.jpg"),
    ):
        (images / old).rename(images / new)
    assert not run(project)
    assert read_texts(project, "t2i/captioned") == {
        "2.jpg": ["sks, a blue boat"],
        "4.jpg": ["sks, a kite at a café"],
        "6.jpg": ["sks, kite number 6"],
        "fair.png": ["sks, a fair kite"],
        "small.png": ["sks, an edited boat"],
    }
    with visit(project.home) as visitor:
        assert "5 images in t2i/corrected" in visitor.read("/composition")
        assert set(visitor.sources("/data/t2i/corrected", topic="boats", status="kept")) == {
            "2.jpg",
            "small.png",
        }
        assert "corrected: reject" in visitor.read("/data/t2i/captioned", source="0.jpg")

    # Later actions add to the earlier ones, although the ids have changed in between.
    project.correct([{"record": "0.jpg", "action": "reset"}, {"record": "z.jpg", "text": "still rejected"}])
    run(project)
    assert read_texts(project, "t2i/captioned").keys() & {"0.jpg", "z.jpg"} == {"0.jpg"}
    (tmp_path / "new").mkdir()
    for name in ("corrections.json", "forgotten.json", "forgotten-images.parquet"):
        shutil.copy(Path(project.home, name), tmp_path / "new")
    run(new := start(tmp_path, "new"))
    first, second = ({one["__key__"]: one["json"] for one in own.webdataset()} for own in (project, new))
    assert first == second


def test_lost_records_are_named_everywhere_and_get_their_corrections_back(project, tmp_path, capsys):
    images = tmp_path / "images"
    project.correct([{"record": f"{number}.jpg", "action": "reject"} for number in (0, 1, 2)])
    images.rename(tmp_path / "away")
    with pytest.raises(UserError):
        run(project)
    shutil.copytree(tmp_path / "away", images, ignore=shutil.ignore_patterns("0.*"))
    write_image(images / "1.jpg", 50)
    said = [run(project)]
    assert "1.jpg" in read_texts(project, "t2i/captioned")
    for command in ["correct"], ["status"], ["trace", "1.jpg"], ["export-dataset", "-o", f"{tmp_path}/out"]:
        capsys.readouterr()
        app([*command, "--home", project.home], standalone_mode=False)
        said.append("".join(capsys.readouterr()))
    with visit(project.home) as visitor:
        said += [visitor.read("/corrections"), visitor.read("/data/t2i/captioned")]
    for text in said:
        assert "records are gone: 1, such as 0.jpg" in text
        assert "pixels have changed or the name was reused: 1, such as 1.jpg" in text
    project.correct([{"record": "1.jpg", "action": "reset"}])
    write_image(images / "0.jpg", 0, "the kite is back")
    assert not run(project)
    assert "0.jpg" not in read_texts(project, "t2i/captioned")


def test_warnings_are_cached_until_the_corrections_change(project, monkeypatch):
    project.correct([{"record": "small.png", "action": "keep"}], apply=False)
    with monkeypatch.context() as patch:
        patch.delattr(correction_warnings, "list_warnings")
        assert "too_small" in correction_warnings.read_correction_warnings(resume(project.home))[0]
    project.undo()
    add_actions(project.home, "t2i", [("reject", {"0" * 16: Target(name="gone.jpg")})])
    (line,) = correction_warnings.read_correction_warnings(resume(project.home))
    assert "gone.jpg" in line


def test_correct_warns_at_once(project, capsys):
    project.correct([{"Record": "fair.png", "action": "keep", "caption": "a kite"}])
    assert "warning" not in capsys.readouterr().err
    project.correct(
        [{"record": "small.png", "action": "keep", "decision": "reject", "text": "a", "caption": "b"}]
    )
    said = capsys.readouterr().err
    assert "not used: 'decision', 'caption'" in said
    assert "reject as too_small" in said
    assert "1, such as small.png" in said
    with pytest.raises(UserError, match="a text needs"):
        project.correct([{"record": "1.jpg", "text": "\x07"}])


def test_texts_of_format_1_keep_their_documents_until_the_next_correction(project):
    (id_,) = (
        row["sample_id"] for row in project.catalogue("t2i/scored").to_pylist() if row["source"] == "0.jpg"
    )
    records = {f"{id_:016x}": {"name": "0.jpg", "texts": {0: "a kite"}}}
    action = {"number": 1, "state": "applied", "family": "t2i", "kind": "text", "records": records}
    Path(project.home, "corrections.json").write_text(
        json.dumps({"format": 1, "last_number": 1, "actions": [action]})
    )
    hashes = read_corrections(project.home).hashes
    assert "without the usual cleaning and template" in run(project)
    assert read_texts(project, "t2i/captioned")["0.jpg"] == ["a kite"]
    assert read_corrections(project.home).hashes == hashes
    project.correct([{"record": "1.jpg", "action": "reject"}])
    assert not run(project)
    assert read_texts(project, "t2i/captioned")["0.jpg"] == ["sks, a kite"]


@pytest.mark.parametrize(
    ("family", "template", "text", "expected"),
    [
        ("t2i", "sks {caption}", "sksville", "sks sksville"),
        ("t2i", "{caption}, by sks", "a kite,  by sks", "a kite, by sks"),
        ("t2i", "sks ({caption})", "a kite (red)", "sks (a kite (red))"),
        ("t2i", "{caption} or {caption}", "a or a", "a or a"),
        ("t2i", "a photo of sks", "a kite", "a photo of sks"),
        ("edit", "sks {caption}", " add\n a kite", "add a kite"),
        ("understanding", None, " if a:\n    b\n", "if a:\n    b"),
    ],
)
def test_a_text_is_finished_as_its_family_does(family, template, text, expected):
    assert finish_texts(Correction(texts={0: text}), family, template).texts == {0: expected}


def write_tables(root, wording, skipped=()):
    """Write a table for three families. Its rows 2n and 2n + 1 have the same images."""
    rows = []
    for number in (one for one in range(8) if one not in skipped):
        ask = f"Make picture {number} {wording.get(number, 'different')}."
        turns = [{"role": "user", "content": ask}, {"role": "assistant", "content": "Some shapes."}]
        images = {"image": f"{number // 2}.png", "after": f"{number // 2 + 1}.png"}
        rows.append(images | {"ask": ask, "why": "They are round or not, so...", "messages": turns})
    (root / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))


def write_video(path, seed, caption):
    path.parent.mkdir(exist_ok=True)
    path.with_suffix(".txt").write_text(caption)
    with av.open(str(path), "w") as file:
        file.metadata["title"] = caption
        stream = file.add_stream("mpeg4", rate=8, width=64, height=64)
        for step in range(24):
            file.mux(stream.encode(av.VideoFrame.from_image(draw(seed).convert("RGB").rotate(step))))
        file.mux(stream.encode())


@pytest.mark.chaos
def test_the_other_families_follow_and_their_siblings_inherit_nothing(ray_session, tmp_path):
    tables, columns = tmp_path / "tables", {"image": "image", "instruction": "ask", "reasoning": "why"}
    for number in range(5):
        write_image(tables / f"{number}.png", number)
        write_image(tmp_path / f"photos/kite/{number}.png", 10 + number, f"a red circle, view {number}")
    write_image(tmp_path / "photos/small.png", 30, "a blue square", side=40)
    write_tables(tables, {})
    for number in range(2):
        write_video(tmp_path / f"videos/{number}.mp4", 20 + number, "shapes that turn")
    table, photos = {"kind": "table", "uri": str(tables)}, {"kind": "folder", "uri": str(tmp_path / "photos")}
    settings = {
        "sources.t2i": photos,
        "sources.subject": photos,
        "sources.video": {"kind": "folder", "uri": str(tmp_path / "videos")},
        "sources.edit": table | {"columns": {"before": "image", "after": "after", "instruction": "ask"}},
        "sources.thinking": table | {"columns": columns},
        "sources.understanding": table | {"columns": {"turns": "messages", "images": "image"}},
        "curation.t2i.filters": LOOSE,
        "curation.t2i.topics.by": "picture",
        "curation.t2i.balance.max_share": 1,
        "curation.thinking": {"share": 0, "filters": LOOSE},
        "curation.understanding": {"inverted": 1, "rewritten": 0, "knowledge": 0, "text_rich": None},
        "curation.understanding.dialogues.min_side": 48,
        "curation.subject.min_similarity": -1,
        "tokenizer.semantic.steps": 1,
        "stages.continued.select": {},
    }
    datasets = ["thinking/triplets", "understanding/dialogues", "understanding/written", "subject/confirmed"]
    project = nextscale.Project(ALL_FAMILIES, tmp_path / "home", settings)
    project.run([*datasets, "edit/scored", "video/scored"])
    names = project.catalogue("edit/scored")["source"].to_pylist()
    clips = project.catalogue("video/scored")["source"].to_pylist()
    pairs = list(read_texts(project, "subject/confirmed"))
    rejected = {family: [names[0], names[2]] for family in ("edit", "thinking", "understanding")}
    rejected["understanding"].append("kite/0.png")
    for family, records in (rejected | {"video": clips[:1], "subject": pairs[:1]}).items():
        project.correct([{"record": one, "action": "reject"} for one in records], family)
    project.correct([{"record": "small.png", "action": "keep"}])
    taken_down = {"edit/scored": 7, "understanding/checked": 7, "video/scored": -1}
    ids = [f"{project.catalogue(key)['sample_id'][at].as_py():016x}" for key, at in taken_down.items()]
    add_forgotten(project.home, [Forgotten(sample_id=one, family="", records=()) for one in ids])

    # Row 2 is deleted. Its sibling is edited, takes its place, and must not be taken for it.
    write_tables(tables, dict.fromkeys((0, 3, 7), "better"), skipped=[2])
    for path in (tables / "0.png", *tmp_path.glob("photos/kite/*.png")):
        add_tag(path)
    (tmp_path / "photos/kite/0.txt").write_text("another red circle")
    for number in range(2):
        write_video(tmp_path / f"videos/{number}.mp4", 20 + number, "shapes that spin")
    said = run(
        project, "thinking/corrected*,understanding/corrected*,subject/corrected,edit/scored,video/scored"
    )
    assert said.count(f"1, such as {names[2]}") == len(said.splitlines()) == 2
    for key, expected in zip(datasets, ("134567", "13456"), strict=False):
        assert "".join(sorted(texts[0].split()[2] for texts in read_texts(project, key).values())) == expected
    assert read_texts(project, "understanding/written").keys() == {f"kite/{n}.png" for n in range(1, 5)}
    (restored,) = (row for row in project.catalogue("t2i/corrected").to_pylist() if row["correction"])
    assert None not in (restored["topic"], restored["aesthetic"])
    assert project.catalogue("subject/corrected")["reason"].to_pylist().count("rejected_by_user") == 1
    with visit(project.home) as visitor:
        for key in "edit/scored", "video/scored":
            first, *_, last = project.catalogue(key)["source"].to_pylist()
            assert visitor.read(f"/data/{key}").count("corrected: reject") == 1
            assert "corrected: reject" in visitor.read(f"/data/{key}", source=first)
            assert visitor.sources(f"/data/{key}", reason="forgotten") == [last]


def test_the_path_of_a_video_or_of_its_caption_stands_for_its_clips(ray_session, tmp_path):
    write_video(tmp_path / "videos/a.mp4", 20, "shapes that turn")
    rows = [f"{name},{start},{start + 1.4},shapes" for name in ("b.mp4", "b.mp4.mp4") for start in (0, 1.5)]
    for number, name in enumerate(("b.mp4", "b.mp4.mp4")):
        write_video(tmp_path / "videos" / name, 21 + number, "")
        (tmp_path / "videos" / name).with_suffix(".txt").unlink()
    (tmp_path / "videos/metadata.csv").write_text("\n".join(["file_name,start,end,caption", *rows]))
    source = {"kind": "folder", "uri": str(tmp_path / "videos")}
    project = nextscale.Project(
        "finetune", tmp_path / "home", {"sources.t2i": None, "sources.video": source, "replay": None}
    )
    project.run("video/scored")
    with pytest.raises(UserError, match=r"has 2 clips.*b\.mp4#t=0\.000"):
        project.correct([{"record": "b.mp4", "text": "a kite"}], "video")
    project.correct([{"record": one, "action": "reject"} for one in ("a.txt", "b.mp4")], "video")
    names = [one.name for one in read_corrections(project.home).wanted_identities["video"].values()]
    assert sorted(name.partition("#t=")[0] for name in names) == ["a.mp4", "b.mp4", "b.mp4"]
