"""A short recipe of the user's own gets the same checks as the shipped recipes."""

import io
import json
from pathlib import Path

import pytest
from PIL import Image, ImageOps
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.web_pages import make_image, make_text
from tests.pipelines.inbox import encode_image
from tests.unfitted import draft

import nextscale
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

OWN = (
    "name: mine\nmodel: {pretrained: builtin}\nsources: {t2i: {uri: ./photos}}\nstages: {tune: {steps: 30}}\n"
)
ADDRESS = "jane.roe@example.org"
AUTHOR = "A. Painter <painter@example.org>"
OFF = ["curation.check_texts=false", "curation.redact=null", "curation.t2i.altered_copies=null"]


@pytest.fixture(autouse=True)
def own_recipe(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("own.yaml").write_text(OWN)


def run(capfd, select, *settings):
    arguments = ["run", "--recipe=own.yaml", "--home=home", f"--select={select}"]
    app(args=[*arguments, *(f"--set={one}" for one in settings)], standalone_mode=False)
    return capfd.readouterr().out


def read_documents():
    return b"".join(path.read_bytes() for path in Path("home/curated").rglob("*.tar"))


@pytest.mark.parametrize("settings", [[], OFF])
def test_faulty_captions_mirror_images_and_addresses_stay_out(ray_session, tmp_path, capfd, settings):
    captions = [
        "a kite",
        "I'm sorry, I can't help with that.",
        f"a boat by {ADDRESS}",
        "the icon user@2x.png",
    ]
    for number, caption in enumerate(captions):
        put(tmp_path / "photos", {f"{number}.png": encode_image(number), f"{number}.txt": caption})
    ImageOps.mirror(Image.open(io.BytesIO(encode_image(0)))).save("photos/mirror.png")
    put(tmp_path / "photos", {"mirror.txt": "a kite"})
    put(tmp_path / "photos", {"2.json": json.dumps({"author": AUTHOR})})
    summary = run(capfd, "t2i/captioned", *settings)
    rows = nextscale.Project(home="home").catalogue("t2i/captioned").to_pylist()
    reasons = sorted(row["reason"] for row in rows if row["reason"])
    assert reasons == ([] if settings else ["altered_duplicate", "text_refusal"])
    assert (ADDRESS.encode() in read_documents()) == bool(settings)
    assert b"user@2x.png" in read_documents()
    assert ("e-mail addresses redacted: t2i 1" in summary) == (not settings)
    nextscale.Project(home="home").export_dataset("out")
    exported = map(json.loads, Path("out/metadata.jsonl").read_text().splitlines())
    assert ("a boat by [email]", AUTHOR) in [(row["text"], row["author"]) for row in exported]


def test_every_family_counts_its_redacted_addresses(ray_session, tmp_path, capfd):
    put(tmp_path / "photos", {"0.png": encode_image(0), "0.txt": "a kite"})
    put(
        tmp_path / "texts",
        {"a.jsonl": lines([{"text": f"{make_text(1)} Ask {ADDRESS} or bob@example.org."}])},
    )
    put(tmp_path / "pages", {"a.md": f"{make_text(2)} Ask {ADDRESS}.\n\n![](a.png)", "a.png": make_image(1)})
    turns = [{"from": "human", "value": "<image>\nWhose is it?"}, {"from": "gpt", "value": f"Ask {ADDRESS}."}]
    dialogues = json.dumps([{"image": "a.png", "conversations": turns}])
    put(tmp_path / "chats", {"a.json": dialogues, "a.png": encode_image(2)})
    summary = run(
        capfd,
        "text/mixed,web/interleaved,understanding/dialogues",
        "sources.text={kind: jsonl, uri: texts}",
        "curation.text.filters={min_words: 20, min_stop_words: 0}",
        "sources.web={kind: pages, uri: pages}",
        "sources.understanding={kind: llava_onevision, uri: chats}",
    )
    (line,) = (one for one in summary.splitlines() if one.startswith("e-mail addresses redacted: "))
    assert set(line.partition(": ")[2].split(", ")) == {"text 2", "web 1", "understanding 1"}
    assert b"[email]" in read_documents()
    assert b"@example.org" not in read_documents()


def test_phone_numbers_are_redacted_only_on_request():
    assert draft("home", "own.yaml").recipe.curation.redact.phone is None
    assert draft("home", "own.yaml", ["curation.redact={}"]).recipe.curation.redact.phone


def test_a_users_videos_are_not_thinned_out():
    own, shipped = (draft("home", name).recipe.curation.video for name in ("own.yaml", "folder"))
    assert (own.filters, own.classes, own.crop_bars) == (shipped.filters, {}, True)
    assert own.filters.max_looks_rank == own.filters.max_clarity_rank == 1


@pytest.mark.parametrize(
    "path",
    [one for one in list_shipped_files().values() if one.parent.name != "recipes"],
    ids=lambda one: one.stem,
)
def test_the_recipes_of_published_results_keep_their_settings(path):
    recipe = read_recipe(str(path))
    curation = recipe.curation
    assert not any([curation.check_texts, curation.redact, curation.t2i.altered_copies])
    assert not recipe.inference.reduced_decoding
    assert not (recipe.sources.video and curation.video.crop_bars)
