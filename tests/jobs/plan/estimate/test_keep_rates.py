"""A plan takes its record counts and steps from a sample of the user's records."""

import json
import shutil

import numpy as np
import pytest
from PIL import Image
from tests.unfitted import draft

from nextscale.jobs.common.media.videos import Frame, encode
from nextscale.jobs.plan.estimate import keep_rates
from nextscale.jobs.plan.estimate.rates import read_rates
from nextscale.pipelines.workspace.work_estimate import recipe_work

pytestmark = pytest.mark.integration

FPS = 10


def make_image(seed, side=96):
    cells = np.random.default_rng(seed).integers(0, 256, (12, 12, 3), np.uint8)
    return Image.fromarray(cells).resize((side, side), Image.Resampling.NEAREST)


def write_images(folder, seeds, side=96):
    folder.mkdir(parents=True, exist_ok=True)
    for seed in seeds:
        make_image(seed, side).save(folder / f"{seed:04}.png")


def write_video(path, *seconds_of_shots):
    path.parent.mkdir(exist_ok=True)
    shots = [[np.asarray(make_image(n))] * round(one * FPS) for n, one in enumerate(seconds_of_shots)]
    path.write_bytes(encode((Frame(0, pixels) for shot in shots for pixels in shot), FPS))


@pytest.fixture
def plan(tmp_path):
    """A function that plans a recipe for the given sources, and returns the work of each asset."""
    write_images(tmp_path / "photos", range(20))

    def estimate(*changes, **sources):
        sources = {"t2i": "folder"} | sources
        given = [
            f"sources.{name}={{kind: {kind}, uri: {tmp_path / ('photos' if name == 't2i' else name)}}}"
            for name, kind in sources.items()
        ]
        mixture = "{" + ", ".join(f"{name}: 1" for name in sources) + "}"
        stage = (
            f"{{level: demo, epochs: 1, learning_rate: 1, packing: {{max_tokens: 1024}}, mixture: {mixture}}}"
        )
        path = tmp_path / "recipe.yaml"
        path.write_text(
            "name: plan\nsources: {}\nmetrics: null\n"
            "include: {demo: [levels, tokenizer, model]}\n"
            "curation: {t2i: {captions: {fallback: a photo}}}\n"
            f"stages: {{one: {stage}}}\n"
        )
        recipe = draft(str(tmp_path / "home"), str(path), [*given, *changes]).recipe
        return {work.step.key: work for work in recipe_work(recipe, read_rates())}

    return estimate


def test_small_copied_and_uncaptioned_images_are_not_counted(plan, tmp_path):
    assert plan()["tokens/t2i"].records == 20
    write_images(tmp_path / "photos", range(20, 30), side=16)
    shutil.copy(tmp_path / "photos/0000.png", tmp_path / "photos/copy.png")
    assert plan()["tokens/t2i"].records == pytest.approx(20)
    assert plan("curation.t2i.filters.min_side=8")["tokens/t2i"].records == pytest.approx(30)
    for number in range(5):
        (tmp_path / f"photos/{number:04}.txt").write_text("coloured squares")
    assert plan("curation.t2i.captions.fallback=null")["tokens/t2i"].records == pytest.approx(5)


def test_subjects_give_the_pairs_of_their_groups(plan, tmp_path):
    for size in (1, 2, 4, 10):
        write_images(tmp_path / f"subject/{size}", range(10 * size, 11 * size))
    assert plan(subject="folder")["tokens/subject"].records == pytest.approx(0 + 1 + 6 + 10 * 5 / 2)
    fewer = plan("curation.subject.pairs_per_picture=1", subject="folder")
    assert fewer["tokens/subject"].records == pytest.approx(0 + 1 + 2 + 5)


def test_unchanged_edits_and_those_beyond_a_quota_are_not_counted(plan, tmp_path):
    write_images(tmp_path / "edit/control", range(12))
    write_images(tmp_path / "edit/target", range(12))
    for number in range(12):
        (tmp_path / f"edit/target/{number:04}.txt").write_text(
            "Add a cat" if number < 9 else "Remove the cat"
        )
        if number % 3:
            make_image(100 + number).save(tmp_path / f"edit/target/{number:04}.png")
    assert plan("curation.edit.met=0", edit="pairs")["tokens/edit"].records == pytest.approx(8)
    assert plan("curation.edit.met=1", edit="pairs")["tokens/edit"].records == pytest.approx(4)


def test_long_takes_and_edited_footage_give_several_clips_and_short_videos_none(plan, tmp_path):
    write_video(tmp_path / "video/long.mp4", 50)
    write_video(tmp_path / "video/short.mp4", 1)
    works = plan("sources.video.shard_records=1", video="folder")
    assert (works["video/scored"].records, works["tokens/video"].records) == pytest.approx((2, 3))
    assert works["video/tracked"].megapixels < works["video/scored"].megapixels
    write_video(tmp_path / "video/long.mp4", *[2.5] * 20)
    assert plan(video="folder")["tokens/video"].records == pytest.approx(20, rel=0.15)


def test_texts_that_break_a_rule_are_not_counted(plan, tmp_path):
    rng, words = np.random.default_rng(0), ["the", "river", "and", "stone", "with", "garden", "of", "light"]
    texts = [" ".join(rng.choice(words, 80)) for _ in range(6)] + ["#"] * 4
    (tmp_path / "text").mkdir()
    (tmp_path / "text/a.jsonl").write_text("".join(json.dumps({"text": one}) + "\n" for one in texts))
    assert plan(text="jsonl")["tokens/text"].records == pytest.approx(6)


def test_gaps_in_the_packs_and_held_out_documents_change_the_steps(plan):
    def count_steps(*changes):
        settings = ["expected.t2i={count: 1000, text_tokens: 200}", "stages.one.packs_per_step=1"]
        packing = [f"stages.one.packing.{one}" for one in ("fill=1", "held_out=0", *changes)]
        return plan(*settings, *packing)["training/one"].steps

    # A document has about 240 tokens, so 400 tokens hold only one.
    assert count_steps("max_tokens=400") == pytest.approx(1000, abs=1)
    assert count_steps("max_tokens=600") == pytest.approx(500, rel=0.02)
    assert count_steps("max_tokens=400", "min_held_out=100") == pytest.approx(900, abs=1)


def test_a_hundred_million_images_are_sampled_like_a_million(plan, monkeypatch):
    scored, score_row = [], keep_rates.pictures.score_row
    monkeypatch.setattr(keep_rates.pictures, "score_row", lambda *one: scored.append(1) or score_row(*one))
    for count in (10**6, 10**8):
        scored.clear()
        works = plan(f"sources.t2i={{kind: scenes, count: {count}, shard_records: 100000}}")
        assert works["t2i/scored"].records == count
        assert 0 < len(scored) <= 100
