"""Every family, from a source and with scores that are plug-ins, up to packs that select by them."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import dagster as dg
import pyarrow.parquet as pq
import pytest
from made_videos import moving
from tests.unfitted import begin

from nextscale.assets.planner.plan import materialize_stale
from nextscale.jobs.common.media.videos import Frame, encode

pytestmark = pytest.mark.chaos

MINE = """\
import random
from PIL import Image

def image(n, seed=0):
    noise = Image.frombytes("RGB", (8, 8), random.Random(f"{n} {seed}").randbytes(192))
    return noise.resize((64 + n, 64 + n), Image.Resampling.NEAREST)

def words(n):
    rng = random.Random(n)
    return f"{n} the and " + " ".join("".join(rng.choices("abcdefgh", k=5)) for _ in range(60))

def records(family):
    for n in range(6):
        yield {"name": f"r + {n}"} | {
            "t2i": {"image": image(n), "caption": f"{n} a dog"},
            "subject": {"image": image(n), "caption": f"{n} a dog", "group": "dogs"},
            "edit": {"before": image(n), "after": image(n, 1), "instruction": f"{n} add a dog"},
            "thinking": {"image": image(n), "instruction": f"{n} a pet", "reasoning": "it barks, so a dog"},
            "understanding": {"images": [image(n)] if n else None, "turns": [f"{n} what?", "A dog."]},
            "video": {"video": "clip.mp4", "caption": f"{n} a dog"},
            "text": {"text": words(n)},
        }[family]
    yield {"nothing": 1}

def number(texts):
    return [12 // (int(text[0]) - 4) * 0 + int(text[0]) for text in texts]

def side(images, captions, before=None):
    assert len(captions) == len(images) and all(one.mode == "RGB" for one in [*images, *(before or ())])
    return [one.width for one in images]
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


@pytest.fixture(scope="module")
def run(ray_session, tmp_path_factory):
    root = tmp_path_factory.mktemp("families")
    (root / "mine.py").write_text(MINE)
    (root / "clip.mp4").write_bytes(encode([Frame(n / 10, one) for n, one in enumerate(moving(30))], 10))
    overrides = ["replay=null", "metrics=null", "curation.understanding={text_rich: null}"]
    overrides += ["curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}"]
    for family in DECIDED_BY:
        overrides += [
            f"sources.{family}={{target: '{root}/mine.py:records', options: {{family: {family}}}}}",
            f"curation.{family}.scores.number={{target: '{root}/mine.py:number', of: text, max: 2}}",
        ]
        if family != "text":
            overrides += [
                f"curation.{family}.scores.side={{target: '{root}/mine.py:side', of: image, min: 65}}"
            ]

    def run(selection, *more):
        workspace = begin(str(root / "home"), "finetune", [*overrides, *more])
        results = materialize_stale(workspace.project(), instance, selection)
        return {result.asset: result for result in results}

    with pytest.MonkeyPatch.context() as patch, dg.DagsterInstance.ephemeral() as instance:
        patch.setenv("XDG_STATE_HOME", str(root / "state"))
        yield run


def rows(result, pattern="catalogue.parquet"):
    return [
        row for path in Path(result.folder, "data").glob(pattern) for row in pq.read_table(path).to_pylist()
    ]


@pytest.mark.parametrize("family", DECIDED_BY)
def test_scores_of_texts_and_images_decide(run, family):
    key = f"{family}/{DECIDED_BY[family]}"
    results = run(f"+{key}")
    found = {row["source"][:5]: row for row in rows(results[key])}
    assert [found[f"r + {n}"]["number"] for n in range(6)] == [0, 1, 2, 3, None, 5]
    assert [found[f"r + {n}"]["reason"] for n in (3, 4, 5)] == ["number", "plugin_failed", "number"]
    assert found["r + 4"]["status"] == "errored"
    assert found["r + 4"]["detail"].startswith("mine.py:26: ZeroDivisionError")
    has_small_image = family not in ("text", "video", "understanding")
    assert (found["r + 0"]["reason"] == "side") == has_small_image
    measured = results["understanding/checked" if family == "understanding" else f"{family}/scored"]
    (unusable,) = (row for row in rows(measured) if row["status"] == "errored")
    assert unusable["detail"].startswith("mine.py:23: yielded the key 'nothing'")


def test_a_stage_selects_by_a_score_without_extracting_again(run):
    stage = "stages.finetune"
    plain = [
        f"{stage}.mixture={{t2i: 1, text: 1}}",
        f"{stage}.packing.repeat_scarce=true",
        "curation.text.scores.number.max=null",
    ]
    run("+packs/finetune", *plain)
    high = "{family: t2i, scores: {side: {min: 66}}}"
    select = f"{stage}.select={{high: {high}, text: {{scores: {{number: {{min: 1, max: 3}}}}}}}}"
    results = run("+packs/finetune", *plain, select, f"{stage}.mixture={{t2i: 1, high: 1, text: 1}}")
    assert [key for key, result in results.items() if not result.reused] == ["packs/finetune"]
    packed = rows(results["packs/finetune"], "catalogue-*")
    kept = Counter(row["portion"] for row in packed if row["status"] == "kept")
    assert kept == {"t2i": 1, "high": 1, "text": 3}
    ids = {row["source"]: row["sample_id"] for row in rows(results["t2i/captioned"])}
    assert [row["sample_id"] for row in packed if row["portion"] == "high"] == [ids["r + 2"]]


def test_a_mix_of_the_scenes_as_a_plugin_and_as_a_kind_has_each_image_twice(run):
    target = "nextscale.jobs.sample_data.scenes.source:scenes"
    outside = f"{{target: '{target}', version: 2, options: {{count: 9}}, shards: 2}}"
    mix = f"sources.t2i={{kind: mix, parts: {{a: {outside}, b: {{kind: scenes, count: 9}}}}}}"
    found = rows(run("+t2i/scored", mix, "curation.t2i.scores={}")["t2i/scored"])
    ours, theirs = ([row for row in found if row["shard"].startswith(part)] for part in "ab")
    assert len(ours) == 9
    assert [row["sample_id"] for row in ours] == [row["sample_id"] for row in theirs]
    assert all(row["source"].startswith("a/") for row in ours)
