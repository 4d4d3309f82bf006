"""Language, redaction and decontamination in every family, up to the tokens and the data card."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from fastapi.testclient import TestClient
from made_videos import moving
from PIL import Image
from small_project import small_recipe
from stage_outputs import folder_recipe
from support import commit, iter_documents
from tests.unfitted import begin

from nextscale.assets.graph import job_assets
from nextscale.assets.pack.data_cards import card_asset
from nextscale.assets.planner.plan import materialize_stale
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.media.videos import Frame, encode
from nextscale.jobs.pack.data_cards.card import make_card, read_card
from nextscale.jobs.pack.data_cards.markdown import as_markdown
from nextscale.model.exports.text_loading import load_text
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.models.data_cards import card_of

MINE = """\
import io, random
from PIL import Image

CONTACT = "write to jane@example.com or call (202) 555-0143"
PROMPT = "an old lighthouse stands on a cliff while three gulls circle above the sea"

def image(n, seed=0):
    noise = Image.frombytes("RGB", (8, 8), random.Random(f"{n} {seed}").randbytes(192))
    return noise.resize((160, 160), Image.Resampling.NEAREST)

def copy():
    image(1, "benchmark").resize((128, 128)).save(file := io.BytesIO(), "JPEG")
    return file.getvalue()

def records(family, token):
    for n in range(6):
        text = {0: PROMPT, 2: "Ein kleiner Hund läuft über die große Wiese"}.get(n, f"dog {n}, {CONTACT}")
        shown = copy() if n == 1 else image(n)
        licence = {"license": "CC BY 4.0" if n % 2 else "CC0"}
        yield {"name": f"r{n}"} | {
            "t2i": {"image": shown, "caption": text, "metadata": licence},
            "subject": {"image": shown, "caption": text, "group": "dogs", "metadata": licence},
            "edit": {"before": shown, "after": image(n, 1).resize((128, 128) if n == 1 else (160, 160)),
                     "instruction": text},
            "thinking": {"image": shown, "instruction": text, "reasoning": "it barks, so: " + text},
            "understanding": {"images": [image(n, 2), shown] if n else None, "turns": [text, "42"]},
            "video": {"video": "clip.mp4" if n == 1 else f"other-{n}.mp4", "caption": text},
            "text": {"text": text},
        }[family]

class Benchmark:
    def prompts(self):
        yield {"prompt": PROMPT.upper()}
        yield {"prompt": "make it blue", "images": [image(1, "benchmark"), "frame.png"]}

    def __call__(self, images, prompts):
        return [0] * len(images)
"""

DECIDED_BY = {
    "t2i": "filtered",
    "subject": "grouped",
    "edit": "size_matched",
    "thinking": "triplets",
    "understanding": "dialogues",
    "video": "filtered",
    "text": "filtered",
}
PROSE = "{min_characters: 1, min_words: 1, min_stop_words: 0, min_alphabetic: 0, max_top_phrase: 1}"


@pytest.fixture(scope="module")
def run(ray_session, tmp_path_factory):
    root = tmp_path_factory.mktemp("cards")
    (root / "mine.py").write_text(MINE)
    frames = list(moving(30))
    Image.fromarray(frames[15]).save(root / "frame.png")
    for name, some in {
        "clip": frames,
        **{f"other-{n}": [255 - one for one in frames] for n in range(6)},
    }.items():
        (root / f"{name}.mp4").write_bytes(encode([Frame(n / 10, one) for n, one in enumerate(some)], 10))
    overrides = [
        *("replay=null", "metrics=null", "curation.redact={}", f"curation.text.filters={PROSE}"),
        "curation.understanding={text_rich: null}",
        "curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}",
        "curation.t2i.scores.foreign={target: 'builtin:language'}",
        "curation.text.scores.foreign={target: 'builtin:language'}",
        "curation.text.scores.contacts={target: 'builtin:personal', max: null}",
        f"benchmarks.mine={{target: '{root}/mine.py:Benchmark'}}",
        "stages.finetune.mixture={t2i: 1, text: 1}",
        "stages.finetune.packing.repeat_scarce=true",
        "stages.finetune.packing.held_out=0",
    ]
    for family in DECIDED_BY:
        options = f"{{family: {family}, token: SECRET}}"
        overrides += [
            f"sources.{family}={{target: '{root}/mine.py:records', options: {options}}}",
            f"curation.{family}.scores.contaminated={{target: 'builtin:benchmarks'}}",
        ]

    def run(selection, *more):
        run.workspace = begin(str(root / "home"), "finetune", [*overrides, *more])
        with run.workspace.open_instance() as instance:
            return {one.asset: one for one in materialize_stale(run.workspace.project(), instance, selection)}

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(root / "state"))
        yield run


def rows(result):
    found = pq.read_table(Path(result.folder, "data/catalogue.parquet")).to_pylist()
    return {row["source"][:2]: row for row in found}


@pytest.mark.integration
@pytest.mark.parametrize("family", DECIDED_BY)
def test_a_benchmarks_prompt_and_image_are_rejected_by_name(run, family):
    key = f"{family}/{DECIDED_BY[family]}"
    found = rows(run(f"+{key}")[key])
    details = {name: row["detail"] for name, row in found.items() if row["reason"] == "contaminated"}
    copy = {} if family == "text" else {"r1": "1, the limit is 0.5 (mine: image of 00001)"}
    assert details == {"r0": "1, the limit is 0.5 (mine: prompt of 00000)"} | copy


@pytest.mark.integration
@pytest.mark.parametrize("key", ["thinking/triplets", "understanding/dialogues", "edit/audited"])
def test_documents_have_placeholders(run, key):
    result = run(f"+{key}", "curation.edit.max_changed=1", "curation.edit.min_score=0")[key]
    texts = "".join(document.model_dump_json() for document, _ in iter_documents(result.folder))
    assert "write to [email] or call [phone]" in texts
    assert "jane" not in texts


@pytest.mark.integration
def test_tokens_have_placeholders_and_the_card_tells_all(run):
    results = run("+cards/finetune")
    for family in ("t2i", "text"):
        assert rows(results[f"{family}/filtered"])["r2"]["detail"].endswith("the limit is 0.01 (de)")
        (path,) = (one for one in Path(results[f"tokens/{family}"].folder, "data").glob("*0*.parquet"))
        for ids in pq.read_table(path)["text_ids"].to_pylist():
            text = load_text("builtin").decode(np.frombuffer(ids, "<u4").tolist())
            assert text.endswith("write to [email] or call [phone]")
    assert [row["contacts"] for row in rows(results["text/score_contacts"]).values()] == [0, 2, 0, 2, 2, 2]

    folder = results["cards/finetune"].folder
    card, text = read_card(folder), Path(folder, "data/card.md").read_text()
    licences = {(one.source, one.licence): one.documents for one in card.licences}
    assert licences == {("t2i", "cc-by-4.0"): 2, ("t2i", "cc0-1.0"): 1, ("text", "unknown"): 4}
    assert card.counts["t2i/filtered"].rejected == {"contaminated": 2, "foreign": 1}
    assert "| `foreign` | `builtin:language`, `allow: [en]` | ≥ 0.01 | 1 |" in text
    assert "| `t2i` | `mine` |" in text
    for private in ("SECRET", str(Path(folder).parents[3]), "jane", "lighthouse"):
        assert private not in text + card.model_dump_json()


@pytest.mark.integration
def test_the_card_after_forgetting_is_the_same_from_the_job_and_on_the_page(run):
    before = run("+cards/finetune")
    sample = format_id(rows(before["t2i/captioned"])["r4"]["sample_id"])
    after = run("+cards/finetune", f"forgotten=['{sample}']")
    assert [key for key, one in after.items() if not one.reused] == ["packs/finetune", "cards/finetune"]
    card = read_card(after["cards/finetune"].folder)
    assert "forgotten before packing: 1. Documents excluded as a result: 1." in as_markdown(card)
    assert not any(one in card.model_dump_json() for one in (sample, "cc0"))

    workspace, packs = run.workspace, after["packs/finetune"].folder
    shutil.rmtree(after["cards/finetune"].folder)
    assert card_of(workspace.project(), workspace.places(), workspace.recipe, "finetune", packs) == card
    with workspace.open_instance() as instance, open_site(workspace.home, instance) as site:
        assert "<td><code>cc-by-4.0</code></td>" in TestClient(create_app(site)).get("/cards").text


@pytest.mark.integration
def test_a_benchmark_that_is_not_downloaded_ends_the_run(run):
    missing = "benchmarks.geneval={kind: geneval, repository: /no/geneval, scorer: {kind: objects}}"
    with pytest.raises(UserError, match=r"/no/geneval.*is not downloaded yet"):
        run("+t2i/filtered", missing)


def test_a_card_has_no_paths_and_no_secrets(tmp_path):
    (tmp_path / "mine.py").write_text("def blue(images, key): ...")
    (tmp_path / "hidden.txt").touch()
    parts = {
        "own": {"kind": "folder", "uri": f"{tmp_path}/hidden"},
        "web": {"kind": "urls", "uri": "s3://hidden/l", "fetch": {"contact": "hidden@example.com"}},
        "hub": {"kind": "parquet", "uri": "hf://datasets/owner/name@abc/hidden"},
    }
    scores = {
        "blue": {"target": f"{tmp_path}/mine.py:blue", "options": {"key": "hidden"}, "max": 0.5},
        "blocked": {"target": "builtin:hashes", "options": {"path": f"{tmp_path}/hidden.txt"}},
        "unsafe": {"target": "builtin:unsafe", "options": {"model": "/hidden/model"}},
        "unlicensed": {"target": "builtin:licence", "options": {"declared": {"own/hidden": "mit"}}},
    }
    recipe = folder_recipe(
        f"sources.t2i={json.dumps({'kind': 'mix', 'parts': parts})}",
        f"curation.t2i.scores={json.dumps(scores)}",
        "curation.t2i.captions.by=vlm",
        "curation.t2i.embedding.encoder={kind: open_clip, model: 'hf-hub:owner/clip'}",
        "curation.t2i.topics={by: picture, taxonomy: {pets: [a cat]}}",
        "vlm={kind: openai, base_url: 'https://hidden.example/v1', model: /hidden/vlm}",
        "stages.alignment.select={t2i: {sources: [own/hidden]}}",
    )
    (asset,) = (one for one in job_assets(recipe) if one.key == "cards/alignment")
    card = make_card(asset.settings(recipe, None), {})
    text = as_markdown(card) + card.model_dump_json()
    assert "hidden" not in text
    assert str(tmp_path) not in text
    assert "| `t2i/hub` | `parquet` | `owner/name@abc` on Hugging Face |" in text
    assert "| `blue` | `mine.py:blue` | ≤ 0.5 |" in text
    assert "encoder.model: owner/clip`" in text


def test_generated_scenes_get_the_asset_only_by_asking():
    recipe = small_recipe()
    assets = job_assets(recipe)
    assert not [one for one in assets if one.group == "cards"]
    asked = job_assets(recipe.model_copy(update={"data_cards": True}))
    assert [one.key for one in asked if one.group == "cards"] == [f"cards/{name}" for name in recipe.stages]
    steps = card_asset(recipe, "pretrain_256", assets).settings(recipe, None).steps
    assert (steps[0].key, steps[-1].key) == ("t2i/scored", "packs/pretrain_256")


def test_rewording_a_description_leaves_the_card_fresh():
    def fingerprint(recipe, **changes):
        assets = [replace(one, **changes) for one in job_assets(recipe)]
        return card_asset(recipe, "pretrain_256", assets).fingerprint(recipe, None, {})

    recipe = small_recipe()
    assert fingerprint(recipe, description="Other words.") == fingerprint(recipe)
    assert fingerprint(small_recipe("curation.t2i.filters.min_side=17")) != fingerprint(recipe)


def test_curation_waits_for_a_benchmark_that_is_made_from_ones_own_images():
    vlm = "{kind: openai, base_url: 'http://127.0.0.1/v1', model: judge}"
    clones = "repository: ./a, subject_repository: ./b"
    canvas = (
        f"benchmarks.own={{kind: editcanvas, {clones}, make: {{images: ./own, vlm: {vlm}}}, scorer: {vlm}}}"
    )
    recipe = folder_recipe(canvas, "curation.t2i.scores.contaminated.target=builtin:benchmarks")
    needed = [one.key for one in select(job_assets(recipe), "+t2i/filtered")]
    assert needed[:3] == ["samples/own", "prompts/own", "index/own"]


def test_a_card_names_common_licences_and_those_of_the_recipe_but_no_free_text(tmp_path):
    texts = [
        "© Jane Doe, jane@example.com",
        "/home/jane/LICENSE",
        ["CC0", "ask Jane"],
        "CC BY 4.0",
        "In-house",
    ]
    rows = [
        {"sample_id": n, "source": f"{n}", "status": "kept", "metadata": json.dumps({"rights": text})}
        | {"family": "t2i", "portion": "t2i", "tokens": 1, "packs": [0]}
        for n, text in enumerate(texts)
    ]
    table = pa.Table.from_pylist(rows)
    table = table.set_column(0, "sample_id", table["sample_id"].cast(pa.uint64()))
    commit(tmp_path, "t2i/scored", [Output(str(tmp_path)).publish_table("data/catalogue.parquet", table)], 5)
    recipe = folder_recipe(
        "curation.t2i.scores.own={target: 'builtin:licence', options: {allow: [in-house]}}"
    )
    (asset,) = (one for one in job_assets(recipe) if one.key == "cards/alignment")
    inputs = {key: [str(tmp_path)] for key in ("packs/alignment", "t2i/captioned", "t2i/score_own")}
    card = make_card(asset.settings(recipe, None), inputs)
    licences = {one.licence: one.documents for one in card.licences}
    assert licences == {"other": 2, "cc0-1.0+and+other": 1, "cc-by-4.0": 1, "in-house": 1}
    assert "jane" not in (as_markdown(card) + card.model_dump_json()).lower()
