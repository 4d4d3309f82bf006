"""Corrections, from a table or the web UI's routes to the documents, the tokens and the models."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.forked_workers import kill_group, warm_python
from tests.pipelines.pages.test_pages import addresses, visit
from tests.pipelines.test_run_kill import NEVER_FINISHING, published
from tests.shipped_recipes import ALL_FAMILIES
from tests.waiting import child_process, wait_for_line, wait_until

import nextscale
from nextscale.assets.home.corrections import add_actions, read_corrections, undo_action
from nextscale.assets.home.forgotten import Forgotten, add_forgotten
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.jobs.curate.corrections.log import Target
from nextscale.jobs.curate.corrections.run import replace_phrase
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.pipelines.cli.forget import forget
from nextscale.pipelines.workspace.home import resume

MARKUP = "=cmd|' /c calc'!A0 <script>alert(1)</script>"
DATASETS = {
    "t2i": "t2i/captioned",
    "edit": "edit/mixed",
    "subject": "subject/confirmed",
    "video": "video/interleaved",
    "text": "text/mixed",
    "understanding": "understanding/dialogues",
    "thinking": "thinking/triplets",
}


def write_images(folder, count=12):
    """Write captioned scenes. `small.png` and `blocked.png` are too small for the filters."""
    folder.mkdir(parents=True)
    for number, name in enumerate([*map(str, range(count)), "small", "blocked"]):
        scene, side = make_sample(0, number, 64), 64 if name.isdecimal() else 40
        Image.open(io.BytesIO(scene.png)).resize((side, side)).save(folder / f"{name}.png")
        (folder / f"{name}.txt").write_text(scene.caption)
    (folder / "broken.png").write_bytes(b"no image")
    shutil.copy(folder / "0.png", folder / "copy.png")
    shutil.copy(folder / "0.txt", folder / "copy.txt")


def start_finetuning(root, **more):
    write_images(root / "images")
    (root / "blocked.txt").write_text(hashlib.sha256((root / "images/blocked.png").read_bytes()).hexdigest())
    settings = {
        "sources.t2i.uri": str(root / "images"),
        "sources.t2i.shard_records": 6,
        "curation.t2i.filters.min_side": 48,
        "curation.t2i.scores.listed": {
            "target": "builtin:hashes",
            "options": {"path": str(root / "blocked.txt")},
        },
        "stages.finetune.steps": 2,
        "stages.finetune.packing.held_out": 0,
        "replay": None,
        "metrics": None,
    }
    return nextscale.Project("finetune", root / "home", settings | more)


def read_texts(project, key):
    documents = (
        json.loads(one["json"]) if isinstance(one["json"], bytes) else one["json"]
        for one in project.webdataset(key)
    )
    return {
        one["metadata"]["source"]: [
            segment["text"] for segment in one["segments"] if segment["kind"] == "text"
        ]
        for one in documents
    }


@pytest.fixture(scope="module")
def families(ray_session, tmp_path_factory):
    """A curated home with a source for every family, each with records that a filter rejects."""
    root = tmp_path_factory.mktemp("families")
    write_images(root / "images")
    names = ["1.png", "2.png", "3.png", "small.png"]
    turns = [{"role": "user", "content": "What is it?"}, {"role": "assistant", "content": "Some shapes."}]
    rows = {
        "chats": [{"image": f"../images/{name}", "messages": turns} for name in names],
        "riddles": [
            {"image": f"../images/{name}", "ask": "Guess the shapes.", "why": "They are round or not, so..."}
            for name in names
        ],
    }
    for name, own in rows.items():
        shutil.copytree(root / "images", root / name / "images", ignore=shutil.ignore_patterns("*.txt"))
        (root / name / "rows.jsonl").write_text("\n".join(map(json.dumps, own)).replace("../", ""))
    loose = {"min_side": 48, "min_entropy": 0, "min_sharpness": 0, "max_border": 1, "max_frame": 1}
    settings = {
        "sources.t2i": {"kind": "folder", "uri": str(root / "images")},
        "sources.edit.count": 24,
        "sources.subject.count": 8,
        "sources.video.count": 8,
        "sources.text.count": 40,
        "sources.understanding": {
            "kind": "table",
            "uri": str(root / "chats"),
            "columns": {"turns": "messages", "images": "image"},
        },
        "sources.thinking": {
            "kind": "table",
            "uri": str(root / "riddles"),
            "columns": {"image": "image", "instruction": "ask", "reasoning": "why"},
        },
        "curation.t2i.filters": loose,
        "curation.t2i.topics.by": "caption",
        "curation.t2i.balance.max_share": 1,
        "curation.understanding": {
            "inverted": 1,
            "rewritten": 0,
            "knowledge": 0,
            "text_rich": None,
            "dialogues": {"min_side": 48},
        },
        "curation.thinking": {"share": 0, "filters": loose},
        "curation.edit.met": 0,
        "curation.edit.in_context": {"share": 1, "match": "task", "examples": 1},
        "curation.edit.synthetic.per_picture": 1,
        "curation.subject.pairs_per_picture": 1,
        "curation.subject.min_similarity": -1,
        "tokenizer.semantic.steps": 1,
        "tokenizer.semantic.batch_size": 8,
        "stages.continued.select": {},
    }
    project = nextscale.Project(ALL_FAMILIES, root / "home", settings)
    project.run([*DATASETS.values(), "understanding/written", "in_context/composed"])
    return nextscale.Project(home=root / "home")


def test_every_family_can_be_exported(families, tmp_path):
    rows = {}
    for family, dataset in families.datasets().items():
        assert families.export_dataset(tmp_path / family, family, format="parquet") == dataset["kept"], family
        rows[family] = pq.read_table(tmp_path / family / "data").to_pylist()
        assert len(rows[family]) == dataset["kept"] > 0, family
    assert rows.keys() == {*DATASETS, "in_context"}
    assert rows["subject"][0]["reference_image"]["bytes"] != rows["subject"][0]["target_image"]["bytes"]
    assert rows["thinking"][0]["reasoning"] == "They are round or not, so..."
    assert {row["text"] for row in rows["text"]} == {
        one for (one,) in read_texts(families, "text/mixed").values()
    }
    assert sum(map(bool, rows["in_context"][0]["images"])) == 4


def test_every_family_can_be_rejected_restored_and_rewritten(families):
    before = {family: read_texts(families, key) for family, key in DATASETS.items()}
    derived = {key: read_texts(families, key) for key in ("understanding/written", "in_context/composed")}
    chosen = {}
    for family, key in DATASETS.items():
        rows = families.catalogue("edit/audited" if family == "edit" else key).to_pylist()
        lost = [row for row in rows if row["status"] == "rejected" and row["stage"] != "scored"]
        restored = next(row["source"] for row in lost if "duplicate" not in row["reason"])
        rejected, rewritten = [row["source"] for row in rows if row["source"] in before[family]][:2]
        chosen[family] = rejected, rewritten, restored
        table = [{"record": rejected, "action": "reject"}, {"record": rewritten, "text": MARKUP}]
        assert families.correct([*table, {"record": restored, "action": "keep"}], family) == 3
    assert not families.run("*/corrected*").broken
    for family, (rejected, rewritten, restored) in chosen.items():
        after, expected = read_texts(families, DATASETS[family]), dict(before[family])
        assert all(after.pop(restored)), family
        expected[rewritten] = [MARKUP, *expected[rewritten][1:]]
        # The synthetic edits of a rejected image go with it.
        gone = {
            rejected,
            *(name for name in expected if family == "edit" and name.startswith(f"{chosen['t2i'][0]}#")),
        }
        assert after == {name: texts for name, texts in expected.items() if name not in gone}, family
    described = read_texts(families, "understanding/written")
    assert derived["understanding/written"].keys() - described.keys() == {chosen["t2i"][0]}
    assert MARKUP in described[chosen["t2i"][1]]
    assert chosen["edit"][0] not in read_texts(families, "in_context/composed")

    with visit(families.home) as visitor:
        for family, key in DATASETS.items():
            corrected = next(
                one.key for one in visitor.site.home.look().stages.values() if one.asset.corrects == key
            )
            assert visitor.sources(f"/data/{corrected}", words="calc'!a0") == [chosen[family][1]]
            assert visitor.sources(f"/data/{corrected}", correction="restored") == [chosen[family][2]]
            wall = visitor.read(f"/data/{corrected}", reason="rejected_by_user")
            assert "<script>alert" not in visitor.read(f"/data/{corrected}") + visitor.read("/corrections")
            assert bool(addresses(wall, "/(?!static)", "src")) == (family != "text"), family
            visitor.read(addresses(wall, "/record/")[0])
        last_text = before["video"][chosen["video"][1]][-1]
        assert chosen["video"][1] in visitor.sources("/data/video/interleaved", words=last_text)
        name = chosen["understanding"][0]
        assert before["understanding"][name][-1] in visitor.read("/data/understanding/dialogues", source=name)
        assert "1 restored" in visitor.read("/")
        pairs = {row["source"]: row for row in families.catalogue("subject/confirmed").to_pylist()}
        fate = visitor.read(f"/way/{pairs[chosen['subject'][2]]['sample_id']:016x}")
        assert pairs[chosen["subject"][2]]["reason"] in fate
        assert "records" not in fate.partition("candidates")[2], "the page shows other pairs of the images"


@pytest.fixture(scope="module")
def built(ray_session, tmp_path_factory):
    root = tmp_path_factory.mktemp("corrected")
    stage = {"workers": 1, "packs_per_step": 1, "packing.max_tokens": 300}
    settings = {f"stages.finetune.{key}": value for key, value in stage.items()} | {"evaluation.stages": []}
    start_finetuning(root, **settings).run("training/finetune", name="before")
    return root


@pytest.fixture
def project(built, tmp_path):
    shutil.copytree(built, tmp_path, dirs_exist_ok=True, symlinks=True)
    return nextscale.Project(home=tmp_path / "home")


TABLE = f'record,action,text\n1.png,reject,\nsmall.png,keep,\n2.png,,"{MARKUP}"\n'


def read_token_files(project):
    (folder,) = project.folders("tokens/t2i")
    return {path.name: path.read_bytes() for path in Path(folder).glob("data/*.parquet")}


def test_corrections_reach_the_model_and_only_a_restored_image_is_encoded(project, tmp_path, monkeypatch):
    (tmp_path / "labels.csv").write_text(TABLE)
    project.correct(tmp_path / "labels.csv", apply=False)
    assert all(one.reused for one in project.run("training/finetune").outputs)
    project.correct([{"record": "3.png", "action": "reset"}])
    made = project.run("cards/finetune,training/finetune", name="after").outputs
    assert {one.asset for one in made if not one.reused} == {
        "t2i/corrected",
        "tokens/t2i",
        "packs/finetune",
        "cards/finetune",
        "training/finetune",
    }
    assert (
        "| `t2i/corrected` | 1 | 1 | 1 |"
        in Path(project.folders("cards/finetune")[0], "data/card.md").read_text()
    )
    with visit(project.home) as visitor:
        page = visitor.read("/variants/data", first="before", second="after")
        added, removed, changed = page.split("data-change=")[1:]
        assert ("small.png" in added, "1.png" in removed, "2.png" in changed) == (True, True, True)
        assert (page.count("<li>"), "<script>" in page) == (3, False)
        for url in addresses(page, "/variants", "src"):
            Image.open(io.BytesIO(visitor.get(url).raise_for_status().content)).load()

    # The tokens that were copied, or given a new text, equal those of a fresh extraction.
    reused, encoded = read_token_files(project), []
    (folder,) = project.folders("tokens/t2i")
    encode = PictureEncoder.encode
    monkeypatch.setattr(
        PictureEncoder, "encode", lambda own, batch, seeds: encoded.extend(batch) or encode(own, batch, seeds)
    )
    monkeypatch.setattr("nextscale.jobs.tokenize.extract.run.run_units", run_units_here)
    shutil.rmtree(folder)
    project.run("tokens/t2i")
    assert len(encoded) == 1
    shutil.rmtree(Path(folder).parent)
    project.run("tokens/t2i")
    assert (len(encoded), read_token_files(project)) == (1 + 12, reused)

    for action in read_corrections(project.home).actions:
        undo_action(project.home, action.number)
    project.correct([{"record": "3.png", "action": "reset"}])
    assert "t2i/corrected" not in {one.asset for one in project.status()}
    assert project.run("training/finetune").outputs[-1].reused


def run_units_here(output, units, work, *_, arguments, **__):
    worker = work(*arguments)
    return [output.finish_unit(worker(unit)) for unit in units]


def test_corrections_survive_a_renamed_file_a_threshold_and_new_data(project, tmp_path):
    (tmp_path / "labels.csv").write_text(TABLE)
    project.correct(tmp_path / "labels.csv")
    images = tmp_path / "images"
    for name in ("1", "2", "small"):
        for suffix in ("png", "txt"):
            (images / f"{name}.{suffix}").rename(images / f"renamed-{name}.{suffix}")
    (images / "new.png").write_bytes(make_sample(5, 0, 64).png)
    (images / "new.txt").write_text("a new scene")
    changed = nextscale.Project(home=project.home, overrides={"curation.t2i.filters.min_side": 56})
    changed.run("t2i/corrected")
    texts = read_texts(changed, "t2i/captioned")
    assert (texts["renamed-2.png"], texts["new.png"]) == ([MARKUP], ["a new scene"])
    assert ("renamed-small.png" in texts, "renamed-1.png" in texts) == (True, False)


def test_a_purge_removes_a_restored_and_rewritten_record(project):
    project.correct([{"record": "small.png", "action": "keep", "text": "a private name"}])
    project.run("t2i/corrected")

    def find_tars():
        return [path for path in Path(project.home).rglob("*.tar*") if b"a private name" in path.read_bytes()]

    assert find_tars()
    forget(["small.png"], yes=True, home=project.home, purge=True)
    project.run("t2i/corrected")
    assert not find_tars()


def test_no_correction_overrules_a_block_list_a_takedown_or_an_unreadable_file(project):
    ids = {row["source"]: f"{row['sample_id']:016x}" for row in project.catalogue("t2i/scored").to_pylist()}
    add_forgotten(project.home, [Forgotten(sample_id=ids["small.png"], family="t2i", records=("small.png",))])
    refusals = {"blocked.png": "on a block list", "small.png": "taken down", "broken.png": "left out before"}
    for name, why in refusals.items():
        with pytest.raises(UserError, match=why):
            project.correct([{"record": "1.png", "action": "reject"}, {"record": name, "action": "keep"}])
    assert not read_corrections(project.home).actions
    # A file that was edited by hand gets no further.
    add_actions(project.home, "t2i", [("keep", {ids[name]: Target() for name in refusals})])
    project.correct([{"record": "1.png", "action": "reject"}])
    project.run("t2i/corrected")
    kept = {
        row["source"] for row in project.catalogue("t2i/corrected").to_pylist() if row["status"] == "kept"
    }
    assert (len(kept), kept & refusals.keys()) == (11, set())


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ({"record": "nowhere.png", "action": "reject"}, "no such record"),
        ({"record": "1.png", "action": "delete"}, "Use reset, reject, keep"),
        ({"file": "1.png", "label": "bad"}, "columns found: file, label"),
        ({"record": "1.png", "text": " "}, "a text needs"),
        ({"record": "1.png", "text": "a", "segment": -1}, "from 0"),
        ({"record": "1.png", "text": "a", "segment": 1}, "only one text"),
    ],
)
def test_a_bad_row_is_one_line_and_adds_nothing(project, row, message):
    with pytest.raises(UserError, match=message):
        project.correct([{"record": "2.png", "action": "reject"}, row])
    assert not Path(project.home, "corrections.json").exists()


def read_wanted(project):
    """Return the decision and the texts that each corrected record will have, by its name."""
    log = read_corrections(project.home)
    names = {int(id_, 16): one.name for action in log.actions for id_, one in action.records.items()}
    return {names[id_]: (one.decision, one.texts) for id_, one in log.wanted.get("t2i", {}).items()}


def test_a_table_is_read_as_other_tools_write_it(project, tmp_path):
    ids = {row["source"]: f"{row['sample_id']:016x}" for row in project.catalogue("t2i/scored").to_pylist()}
    nan = float("nan")
    rows = [
        {"record": "small.png", "action": "keep", "text": nan, "segment": nan},
        {"Record": "./1.png", "Action": nan, " Text": "one", "segment": 0.0},
        {"record": f"{tmp_path}/images/2.png", "action": " Reject ", "caption": "two"},
        {"record": f"images/{ids['3.png']}.png", "action": "keep"},
        {"record": "3.png", "action": "reject"},
        {"record": "4.png", "action": "reject", "text": "four"},
        {"record": "4.png", "action": "reset"},
        {"record": "copy.png", "action": "reject"},
    ]
    project.correct(rows, apply=False)
    assert read_wanted(project) == {
        "small.png": ("keep", {}),
        "1.png": (None, {0: "one"}),
        "2.png": ("reject", {0: "two"}),
        "3.png": ("reject", {}),
    }
    with pytest.raises(UserError, match="no such record, nor 1 more"):
        project.correct([{"record": name, "action": "reject"} for name in ("a.png", "b.png")])


def test_rejecting_a_copy_leaves_the_kept_file_alone(project):
    address = "/corrections/add/t2i/captioned"
    with visit(project.home) as visitor:

        def tick(name):
            return re.search(
                r'name="sample" value="(\w+)"', visitor.read("/data/t2i/captioned", source=name)
            )[1]

        form = {"change": "reject", "everything": "true"}
        assert "already left out" in visitor.post(f"{address}?reason=exact_duplicate", data=form).text
        form = {"change": "reject", "sample": [tick("copy.png"), tick("5.png")]}
        assert "skipped 1 of" in visitor.post(address, data=form).text
        assert list(read_wanted(project)) == ["5.png"]
        visitor.post(address, data={"change": "reject", "sample": tick("0.png")}).raise_for_status()
        assert list(read_wanted(project)) == ["5.png", "0.png"]


def test_a_record_page_saves_only_what_was_typed_in_it(project):
    with visit(project.home) as visitor:
        page = visitor.read("/record/t2i/captioned", source="small.png", drop="t2i-0000")
        form = dict(re.findall(r'type="hidden" name="(sample|shown)" value="(\w+)"', page))
        old = re.search(r"<textarea.*?>\n(.*?)</textarea>", page)[1]
        for change, text in (("keep", "typed before Keep"), ("edit", old)):  # The second tab is older.
            visitor.post(
                "/corrections/add/t2i/captioned", data=form | {"change": change, "text": text}
            ).raise_for_status()
    assert read_wanted(project) == {"small.png": ("keep", {0: "typed before Keep"})}


def test_corrections_without_an_effect_are_pointed_out(project, tmp_path, capsys):
    project.correct([{"record": "1.png", "action": "reject"}], apply=False)
    with pytest.raises(UserError, match=r"not applied yet \(1\)"):
        project.export_dataset(tmp_path / "out")
    assert not list(tmp_path.glob("out/*"))
    with visit(project.home) as visitor:
        assert "Apply the corrections" in visitor.read("/dataset/t2i")
        assert 'id="unmatched"' not in visitor.read("/corrections")
        add_actions(project.home, "t2i", [("reject", {"0" * 16: Target(name="edited.png")})])
        assert "1, such as edited.png" in visitor.read("/corrections")
        # Without embeddings, a search must not show every record as a match.
        assert "0 records, because some images" in visitor.read("/data/t2i/captioned", content="a bee")


def test_the_routes_correct_a_selection_or_all_matches_and_undo(project):
    with visit(project.home) as visitor:
        matches = visitor.sources("/data/t2i/captioned", words="circle", status="kept")
        assert 0 < len(matches) < 12
        address = "/corrections/add/t2i/captioned?words=circle&status=kept"
        form = {"change": "replace", "everything": "true", "find": "circle", "replacement": "<b>disc"}
        assert "1 correction not applied" in visitor.post(address, data=form).raise_for_status().text
        assert "&lt;b&gt;disc" in visitor.read("/data/t2i/captioned")
        address = address.replace("circle", "disc")
        visitor.post(address, data=form | {"find": "disc", "replacement": "ring"}).raise_for_status()
        log = read_corrections(project.home)
        assert all("<b>ring" in one.texts[0] for one in log.wanted["t2i"].values())
        assert (len(log.wanted["t2i"]), log.applied) == (len(matches), {})
        page = visitor.read("/corrections")
        assert ("<code>training/finetune" in page, "<code>t2i/scored" in page) == (True, False)
        assert "Undo that first" in visitor.post("/corrections/undo/", data={"number": 1}).text
        assert visitor.sources("/data/t2i/captioned", words="<b>RING", status="kept") == matches
        assert not visitor.sources("/data/t2i/captioned", words="circle", status="kept")
        visitor.post("/corrections/undo/t2i/captioned", data={"number": 2}).raise_for_status()
        assert all("<b>disc" in one.texts[0] for one in read_corrections(project.home).wanted["t2i"].values())
        assert visitor.post("/corrections/undo/", data={"number": 2}).status_code == 400
        assert visitor.post(address, data={"change": "reject"}).status_code == 400
        refused = visitor.post(
            "/corrections/add/t2i/captioned?source=blocked", data={"change": "keep", "everything": "true"}
        )
        assert "block list" in refused.text
        assert "kept instead: <bdi>0.png" in visitor.read("/data/t2i/filtered", reason="exact_duplicate")
        assert "kept instead" in visitor.read("/record/t2i/filtered", source="copy.png", drop="t2i-0000")


def test_the_shared_ui_changes_nothing_and_lists_no_folder(project, tmp_path):
    with visit(project.home, read_only=True) as visitor:
        assert 'name="sample"' not in visitor.read("/data/t2i/captioned") + visitor.read("/corrections")
        assert "<form" not in visitor.read("/viewer/t2i/captioned", source="1.png")
        assert visitor.get("/start").status_code == 404
        for path in (
            "/corrections/add/t2i/captioned",
            "/corrections/apply",
            "/corrections/undo/",
            "/corrections/preview/t2i/captioned",
            "/start/inspect",
            "/embed",
            "/dataset/t2i",
        ):
            form = {"change": "reject", "everything": "true", "path": str(tmp_path), "family": "t2i"}
            assert visitor.post(path, data=form).status_code in (403, 404)
    assert not Path(project.home, "corrections.json").exists()


@pytest.mark.parametrize("name", ["corrections.json", "queue.json"])
def test_a_damaged_file_is_named_and_kept_and_takes_no_page_down(project, name):
    path = Path(project.home if name == "corrections.json" else dagster_home(project.home), name)
    path.write_text('{"format": 1, "actions": [{"numb')
    with visit(project.home) as visitor:
        for page in (
            "/",
            "/data/t2i/captioned",
            "/corrections",
            "/training",
            "/variants",
            "/start",
            "/composition",
        ):
            assert str(path) in visitor.read(page), page
        visitor.post("/corrections/add/t2i/captioned", data={"change": "reject", "everything": "true"})
        assert visitor.post("/corrections/apply").status_code == 400
    if name == "corrections.json":
        with pytest.raises(UserError, match=r"corrections\.json"):
            project.run("packs/finetune")
    assert path.read_text() == '{"format": 1, "actions": [{"numb'


def test_concurrent_actions_are_all_kept(tmp_path):
    def reject(number):
        add_actions(str(tmp_path), "t2i", [("reject", {f"{number:016x}": Target()})])

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(reject, range(40)))
    log = read_corrections(str(tmp_path))
    assert (set(log.wanted["t2i"]), [one.number for one in log.actions]) == (
        set(range(40)),
        list(range(1, 41)),
    )


def test_a_new_caption_replaces_only_whole_quotations_in_derived_texts():
    assert replace_phrase("a cat, a caterpillar", "a cat", r"a \\1 dog") == r"a \\1 dog, a caterpillar"
    assert replace_phrase("这是猫。", "猫", "狗") == "这是狗。"


ADD_FOR_EVER = """
import itertools, sys
from nextscale.assets.home.corrections import add_actions
from nextscale.jobs.curate.corrections.log import Target

for number in itertools.count():
    records = {f"{sys.argv[2]:0>8}{number:04x}{n:04x}": Target(texts={0: "a text"}) for n in range(50)}
    add_actions(sys.argv[1], "t2i", [("text", records)])
    print(min(records), flush=True)
"""


@pytest.mark.chaos
def test_killing_two_writers_loses_no_confirmed_action(tmp_path):
    confirmed = []
    for round_ in range(4):
        with ExitStack() as stack:
            commands = ([sys.executable, "-c", ADD_FOR_EVER, tmp_path, f"{round_}{n}"] for n in range(2))
            writers = [
                stack.enter_context(child_process(one, stdout=subprocess.PIPE, text=True)) for one in commands
            ]
            for writer in writers * (round_ + 1):
                confirmed.append(wait_for_line(writer.stdout, "a confirmed action").strip())
        log = read_corrections(str(tmp_path))
        assert {int(id_, 16) for id_ in confirmed} <= log.wanted["t2i"].keys()
        assert [one.number for one in log.actions] == list(range(1, len(log.actions) + 1))


@pytest.mark.chaos
def test_a_killed_correcting_stage_resumes_to_the_same_bytes(project, tmp_path):
    (tmp_path / "labels.csv").write_text(TABLE)
    project.correct(tmp_path / "labels.csv")
    project.run("t2i/corrected")
    expected, area = published(Path(project.home)), Path(project.home, "curated/t2i/corrected")
    shutil.rmtree(area)
    arguments = ["t2i/corrected", "run", "--select=t2i/corrected", f"--home={project.home}"]
    with child_process([warm_python(), "-c", NEVER_FINISHING, *arguments], start_new_session=True) as run:
        wait_until(lambda: any(area.rglob("units/*.json")), "a finished unit", process=run)
        kill_group(run)
    assert published(Path(project.home)) != expected
    project.run("t2i/corrected")
    assert published(Path(project.home)) == expected


def test_the_start_page_inspects_only_data_and_can_add_a_source(project, tmp_path, monkeypatch):
    write_images(tmp_path / "more images", 3)
    (tmp_path / "mine.py").write_text("raise SystemExit('imported')")
    with visit(project.home) as visitor:
        for path in (
            "mine.py:images",
            f"{tmp_path}/mine.py:images",
            "{target: 'mine.py:a'}",
            "/no/such/folder",
        ):
            assert visitor.post("/start/inspect", data={"path": path}).status_code == 400
        page = (
            visitor.post("/start/inspect", data={"path": f"{tmp_path}/more images"}).raise_for_status().text
        )
        assert visitor.get(addresses(page, "/start", "src")[0]).headers["content-type"] == "image/jpeg"
        assert "Curation takes about" in visitor.read(addresses(page, "/start", "hx-get")[0])
        monkeypatch.setattr(visitor.site.commands.queue, "advance", lambda: None)
        visitor.post(addresses(page, "/start", "action")[0]).raise_for_status()
        assert [one.target for one in visitor.site.commands.queue.read()] == ["t2i/captioned"]
    assert list(resume(project.home).recipe.sources.t2i.parts) == ["images", "more_images"]
