"""A block list that one family sets is applied to the sources of all families."""

import hashlib

import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.pipelines.pages.test_pages import visit
from tests.unfitted import begin

import nextscale
from nextscale.assets.graph import job_assets
from nextscale.infra.families import SOURCE_SPECS


@pytest.fixture
def list_scores(tmp_path):
    """Return a function that returns the keys of the score assets, given the scores of some families."""
    (tmp_path / "mine.py").write_text("def records():\n    yield from ()\n")
    for name in ("a", "b"):
        (tmp_path / name).write_text(name * 64)
    sources = [f"sources.{family}={{target: '{tmp_path}/mine.py:records'}}" for family in SOURCE_SPECS]

    def list_scores(**scores):
        settings = [
            f"curation.{family}.scores.blocked="
            f"{{target: 'builtin:hashes', options: {{path: {tmp_path / name}}}, max: {limit}}}"
            for family, (name, limit) in scores.items()
        ]
        recipe = begin(str(tmp_path / "home"), "finetune", [*sources, "metrics=null", *settings]).recipe
        assets = job_assets(recipe)
        filtered_by = {key for one in assets for key in one.inputs}
        return {one.key for one in assets if "/score_" in one.key} & filtered_by

    return list_scores


@pytest.mark.parametrize("owner", ["t2i", "video"])
def test_every_family_filters_by_the_list(list_scores, owner):
    assert list_scores(**{owner: ("a", 0)}) == {f"{family}/score_blocked" for family in SOURCE_SPECS}


def test_no_other_family_is_scored_without_a_list_that_blocks(list_scores):
    assert list_scores() == set()
    assert list_scores(t2i=("a", 1)) == {"t2i/score_blocked"}


def test_a_list_is_applied_once_and_two_lists_with_one_name_are_both_applied(list_scores):
    assert list_scores(t2i=("a", 0), edit=("a", 0)) == list_scores(t2i=("a", 0))
    both = list_scores(t2i=("a", 0), edit=("b", 0))
    assert {"t2i/score_blocked_of_edit", "edit/score_blocked_of_t2i"} < both
    assert len(both) == 2 * len(SOURCE_SPECS)


@pytest.mark.usefixtures("ray_session")
def test_a_text_is_blocked_and_its_thresholds_page_has_no_slider_for_the_list(tmp_path):
    texts = [
        "The river rises in the hills and flows past several old towns before it reaches the sea.",
        "A baker starts work long before dawn, so that the bread is ready when the shop opens.",
    ]
    put(tmp_path, {"texts/rows.jsonl": lines({"text": text} for text in texts)})
    put(tmp_path, {"list": hashlib.sha256(texts[1].encode()).hexdigest()})
    settings = {
        "sources.t2i": {"kind": "scenes", "count": 2},
        "sources.text": {"kind": "table", "uri": str(tmp_path / "texts"), "columns": {"text": "text"}},
        "curation.text.filters": {"min_characters": 50, "min_words": 10},
        "curation.t2i.scores.blocked": {"target": "builtin:hashes", "options": {"path": f"{tmp_path}/list"}},
    }
    nextscale.Project("finetune", tmp_path / "home", settings).build("text/filtered")
    with visit(str(tmp_path / "home")) as visitor:
        (blocked,) = visitor.sources("/data/text/filtered", reason="blocked")
        assert visitor.sources("/data/text/filtered", words="baker") == [blocked]
        assert "blocked.max" not in visitor.read("/thresholds/text/filtered")
        assert "blocked" in visitor.read("/thresholds/text/filtered/outcome")


@pytest.mark.parametrize(
    ("score", "families"),
    [
        ("target: 'builtin:unsafe'", {"t2i", "subject", "edit"}),
        ("target: 'builtin:unsafe', max: null", {"t2i"}),
        ("target: 'builtin:benchmarks'", {"t2i", "subject", "edit", "text"}),
        ("target: 'builtin:licence', options: {allow: [cc0]}", {"t2i", "subject"}),
        ("target: 'builtin:language', options: {allow: [en]}", {"t2i"}),
    ],
)
def test_other_scores_that_rule_content_out_are_shared_too(tmp_path, score, families):
    settings = [f"sources.{one}={{target: '{tmp_path}/mine.py:records'}}" for one in ("t2i", "edit", "text")]
    (tmp_path / "mine.py").write_text("def records():\n    yield from ()\n")
    settings += ["sources.subject=t2i", "curation.subject={}", "metrics=null", "benchmarks.a={kind: scenes}"]
    recipe = begin(
        str(tmp_path / "home"), "finetune", [*settings, f"curation.t2i.scores.out={{{score}}}"]
    ).recipe
    keys = (one.key for one in job_assets(recipe))
    assert {key.partition("/")[0] for key in keys if key.endswith("/score_out")} == families
