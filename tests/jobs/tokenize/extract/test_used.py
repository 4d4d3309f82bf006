"""With `tokens.only_used`, every stage gets its tokens, and documents that none will use are not encoded."""

import numpy as np
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from tests.jobs.support import LEVEL
from tests.jobs.tokenize.extract.curated import document, picture, publish

import nextscale
from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.tokenize.extract import find_used
from nextscale.jobs.tokenize.extract.settings import StageUse, UsedSettings
from nextscale.jobs.tokenize.extract.used_documents import is_read, is_used, read_used, share_for
from nextscale.jobs.train.settings import Stage

LENGTH = LEVEL.schedules()[0].tokens


@pytest.fixture(scope="module")
def curated(tmp_path_factory):
    """Two drops of 8 tars. Every second image is too small, and the first tar of each has the best scores."""
    images, folder = [picture(0), picture(0, 8, 8)], tmp_path_factory.mktemp("curated")
    pairs = [document("t2i", str(number), images[number % 2]) for number in range(1600)]
    pairs = [
        (one.model_copy(update={"metadata": {"aesthetic": 7.0 if number % 800 < 100 else 4.0}}), media)
        for number, (one, media) in enumerate(pairs)
    ]
    tars = [pairs[start : start + 100] for start in range(0, len(pairs), 100)]
    drops = [
        publish(folder / str(n), dict(enumerate(tars[8 * n :][:8])), partition=f"t2i-000{n}") for n in (0, 1)
    ]
    return drops, [one for one, _ in pairs[::2]]


@pytest.fixture
def find(curated, tmp_path_factory, monkeypatch):
    """For stages: the hash of the output, and the large documents that will be encoded."""
    monkeypatch.setattr(find_used, "run_units", lambda _, units, work, *__, **___: list(map(work, units)))

    def found(*stages):
        usual = {"level": "a", "learning_rate": 1, "packing": {"max_tokens": 256}}
        uses = {str(number): StageUse.of(Stage(**usual | one)) for number, one in enumerate(stages)}
        settings = UsedSettings(
            family="t2i", level_name="a", level=LEVEL, max_frames=5, context_mode="shifted", stages=uses
        )
        output, inputs = str(tmp_path_factory.mktemp("used")), {"t2i/captioned": curated[0]}
        spec = JobSpec(asset="used/t2i", fingerprint="f", inputs=inputs, output=output, settings=settings)
        made, shares = find_used.run(spec, SilentReporter()), read_used(output).shares
        return made.hash, [one for one in curated[1] if is_used(one, shares, 0)]

    return found


@pytest.mark.integration
def test_each_stage_gets_enough_and_a_small_one_more_changes_nothing(find):
    first = {"tokens": 50 * LENGTH}
    best = {"tokens": 5 * LENGTH, "select": {"t2i": {"min_aesthetic": 6}}}
    alone, few = find(first)
    assert 50 <= len(few) < 300
    assert find(first, {"tokens": LENGTH})[0] == alone
    other, more = find(first, best)
    assert other != alone
    added = [one.metadata["aesthetic"] for one in more if one not in few]
    assert set(added) == {7.0}


@pytest.mark.integration
def test_epochs_need_all_that_the_stage_selects(find):
    _, used = find({"epochs": 1, "select": {"t2i": {"min_aesthetic": 6}}})
    assert [one.metadata["aesthetic"] for one in used] == [7.0] * 100


def test_a_sample_of_the_tars_errs_towards_more(find, monkeypatch):
    monkeypatch.setattr(find_used, "SAMPLED_TARS", 5)
    _, used = find({"tokens": 40 * LENGTH, "select": {"t2i": {"min_aesthetic": 6}}})
    assert len(used) == 100


@given(st.integers(1, 10**9), st.integers(1, 10**10), st.integers(0, 999))
def test_a_share_holds_what_is_wanted_and_not_much_more(wanted, offered, seed):
    share = share_for(wanted * 900, offered * 900, 900)
    assert share == 1 or np.random.default_rng(seed).binomial(offered, share) >= wanted
    assert share * offered < 3 * wanted + 400


def test_a_stage_reads_the_drops_that_it_names_and_all_of_other_families():
    drops = ("t2i-0000", "t2i-0001", "edit-0000", None)
    assert [is_read(drop, ["t2i-0001"]) for drop in drops] == [False, True, True, True]


@pytest.mark.integration
def test_a_run_packs_enough_loses_nothing_and_keeps_the_other_level(tmp_path):
    stage = {"learning_rate": 1e-3, "packs_per_step": 1, "packing": {"max_tokens": 512, "min_balance": 0}}
    recipe = {
        "name": "used",
        "sources": {"t2i": {"kind": "scenes", "count": 200, "shard_records": 100, "drop_shards": 1}},
        "curation": {"t2i": {"filters": {"min_entropy": 0, "max_border": 1, "max_frame": 1}}},
        "levels": {"low": {"schedule": [1, 2], "cell": 8}, "high": {"schedule": [1, 2, 4, 8], "cell": 8}},
        "tokenizer": {"pretrained": "builtin"},
        "tokens": {"only_used": True, "min_psnr": 0},
        "model": {"preset": "tiny"},
        "stages": {
            "first": stage | {"level": "low", "epochs": 1},
            "second": stage | {"level": "high", "tokens": 500},
        },
    }
    (path := tmp_path / "recipe.yaml").write_text(yaml.safe_dump(recipe, sort_keys=False))

    def tokens(*overrides):
        project = nextscale.Project(str(path), home=str(tmp_path / "home"), overrides=list(overrides))
        project.run("packs/*")
        return {
            one.name: len(list(one.iterdir())) for one in (tmp_path / "home/tokens/t2i").iterdir()
        }, project

    before, project = tokens()
    reasons = project.catalogue("tokens/t2i")["reason"].to_pylist()
    curated = project.catalogue("t2i/captioned")["status"].to_pylist().count("kept")
    assert len(reasons) == 2 * curated
    assert curated / 2 < reasons.count("unused") < curated
    assert sum(project.catalogue("packs/second")["tokens"].to_pylist()) >= 500
    after, _ = tokens("stages.second.tokens=3000")
    assert {name: after[name] - before[name] for name in after} == {
        f"t2i-000{drop}--{level}": int(level == "high") for drop in (0, 1) for level in ("low", "high")
    }
