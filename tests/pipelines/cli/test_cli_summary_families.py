"""A run's summary judges the results of each family, and a loss that stays level is no warning."""

import pytest
from tests.jobs.support import commit

from nextscale.assets.checks import Published
from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.evaluate.families.results import measure_word_overlap
from nextscale.pipelines.cli.formatting.summary_families import describe_families
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

FALLEN = {"documents": 7, "loss_at_start": 4.89, "loss": 4.70}


@pytest.mark.parametrize(
    ("scores", "verdict"),
    [
        (
            {"similarity": 0.05, "similarity_at_start": 0.24, "similarity_of_tokenized_copy": 0.3},
            "its images are worse than at the start (0.24) and worse than a copy of the input (0.30)",
        ),
        ({"similarity": 0.24, "similarity_at_start": 0.05}, "its images are better than at the start (0.05)"),
        ({"similarity": 0.53, "similarity_at_start": 0.52}, "its images are no better than at the start"),
        # A blur is near its target in pixels.
        (
            {"similarity": 0.1, "similarity_at_start": 0.3, "pixel_error": 0.1, "pixel_error_at_start": 0.2},
            "its images are worse than at the start (0.30)",
        ),
        ({"pixel_error": 0.1, "pixel_error_of_tokenized_copy": 0.2}, "its images are better than a copy"),
        ({"word_overlap": 0.1, "word_overlap_at_start": 0.4}, "its texts are worse than at the start"),
        ({}, "examples, not scored: "),
    ],
)
def test_a_falling_loss_is_followed_by_a_verdict_on_the_results_and_by_the_sheet(tmp_path, scores, verdict):
    (sheet := tmp_path / "pictures/subject.webp").parent.mkdir()
    sheet.touch()
    folder = commit(tmp_path, "evaluation/last/families", [], families={"subject": FALLEN | scores})
    _, loss, *others = describe_families(folder, "last")
    assert loss == "  subject: 4.89 to 4.70 (7 held out)"
    assert others[0].strip().startswith(verdict)
    assert others[-1].endswith(str(sheet))
    assert "By pixel error" not in others[0]


def test_a_gain_in_colours_is_named_if_the_similarity_is_level(tmp_path):
    scores = {
        "similarity": 0.46,
        "similarity_at_start": 0.45,
        "pixel_error": 0.1,
        "pixel_error_at_start": 0.13,
    }
    folder = commit(tmp_path, "evaluation/last/families", [], families={"edit": FALLEN | scores})
    assert list(describe_families(folder, "last"))[2].endswith("which sees colours, they are better")


@pytest.mark.parametrize(
    ("first", "second", "overlap"),
    [("A red rose.", "rose, a RED", 1), ("limes photo", "garlic photo photo", 0.4), ("", "", 0)],
)
def test_word_overlap_is_the_f1_score_of_the_words(first, second, overlap):
    assert measure_word_overlap(first, second) == pytest.approx(overlap)


@pytest.mark.parametrize(
    ("losses", "warning"),
    [
        ({"t2i": 2.8, "edit": 3.03}, None),
        ({"t2i": 2.8, "edit": 3.4}, "edit rose from 3.00 to 3.40. Add edit data, or lower its value in"),
        ({"t2i": 3.0, "edit": 3.03}, "no family's held-out loss fell. Add data"),
    ],
)
def test_a_level_loss_is_a_warning_only_if_no_other_has_fallen(tmp_path, losses, warning):
    recipe = draft_with_fit(str(tmp_path / "home"), "unified", [f"sources.t2i.uri={tmp_path}"]).recipe
    asset = next(one for one in job_assets(recipe) if one.key.endswith("/families"))
    families = {family: {"loss_at_start": 3.0, "loss": loss} for family, loss in losses.items()}
    folder = commit(tmp_path / "evaluation", asset.key, [], families=families)
    packs = commit(tmp_path / "packs", "packs/last", [], mixture=dict.fromkeys(losses, 0.5))
    output = Published(folder, read_manifest(folder), {"packs/last": [packs]}, asset.settings(recipe, None))
    (verdict,) = (check.run(output) for check in asset.checks if check.name == "learnt")
    assert verdict.passed == (warning is None)
    assert (warning or "fell for t2i") in verdict.why
