"""`--select`: what a selection reaches, and what it says when it reaches nothing."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from made_videos import make_video, moving
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.selection import select
from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

ASSETS = job_assets(load_yaml_model(Recipe, ALL_FAMILIES))
KEYS = [asset.key for asset in ASSETS]


def reach(selection: str) -> list[str]:
    """The assets that the planner makes for a selection."""
    return [asset.key for asset in select(ASSETS, selection, upstream=True)]


def test_a_key_stops_there_and_takes_what_it_needs() -> None:
    learnt = ["t2i/scored", "t2i/filtered", "tokenizer/semantic"]
    curated = [
        f"t2i/{name}" for name in ("embedded", "selected", "topics", "balanced", "deduplicated", "captioned")
    ]
    assert reach("t2i/captioned") == learnt + curated
    assert reach("+t2i/captioned") == reach("t2i/captioned")


def test_groups_patterns_and_lists() -> None:
    assert reach("group:curation_t2i") == reach("t2i/captioned") == reach("t2i/*")
    assert "tokenizer/joint" in reach("tokens/t2i")
    assert reach("t2i/topics, tokenizer/joint") == reach("tokenizer/joint")
    assert reach("training/*") == reach("group:training")


def test_downstream_takes_what_it_needs_beside() -> None:
    assert reach("tokenizer/joint+") == KEYS, "the packs mix every family"
    assert "text/mixed" not in reach("packs/alignment")
    assert set(reach("packs/pretrain_256+")) >= {"evaluation/sft/fixed_prompts", "packs/alignment"}


@given(
    st.lists(st.sampled_from(["t2i/*", "group:tokens", " packs/sft+", "+tokenizer/joint+ ", ""]), min_size=1)
)
def test_the_command_and_the_planner_read_a_selection_alike(terms: list[str]) -> None:
    selection = ",".join(["text/mixed", *terms])
    planned = select(ASSETS, selection)
    assert {"text/mixed"} <= {asset.key for asset in planned} <= set(reach(selection))
    assert reach(selection) == [asset.key for asset in select(ASSETS, selection, upstream=True)]


def test_without_a_plus_the_planner_takes_only_what_is_named() -> None:
    assert {asset.group for asset in select(ASSETS, "group:tokens,")} == {"tokens"}


@given(st.lists(st.sampled_from([*KEYS, *(f"{key}+" for key in KEYS), "t2i/*", "group:tokens"]), min_size=1))
def test_nothing_that_is_needed_is_left_out(terms: list[str]) -> None:
    chosen = reach(",".join(terms))
    inputs = {asset.key: {key for key in asset.inputs if not key.startswith("raw/")} for asset in ASSETS}
    assert all(inputs[key] <= set(chosen) for key in chosen)
    assert {term for term in terms if term in KEYS} <= set(chosen)


@pytest.mark.parametrize(
    ("selection", "message"),
    [
        ("t2i/captoined", "--select: 't2i/captoined' selects nothing. Did you mean 't2i/captioned'?"),
        ("group:curaton", "--select: 'group:curaton' selects nothing. Did you mean 'group:curation_t2i'?"),
        ("zzz", f"--select: 'zzz' selects nothing. Assets: {', '.join(KEYS)}"),
        (" , ", f"--select: the selection is empty. Assets: {', '.join(KEYS)}"),
    ],
)
def test_what_reaches_nothing_says_so(selection: str, message: str) -> None:
    with pytest.raises(UserError) as caught:
        select(ASSETS, selection)
    assert str(caught.value) == message


@pytest.mark.parametrize("selection", ["video/interleaved", "video/*", "group:curation_video"])
def test_a_family_without_a_source_says_which_is_missing(selection: str) -> None:
    assets = job_assets(load_yaml_model(Recipe, str(SHIPPED / "folder.yaml")))
    with pytest.raises(
        UserError, match=r"selects nothing. The recipe has no source for it: set sources\.video"
    ):
        select(assets, selection)


def test_only_the_sources_of_a_selection_are_read(
    ray_session: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Videos alone are enough to try them, although a whole project needs pictures."""
    assert families_read(ASSETS, select(ASSETS, "video/interleaved,+video/interleaved")) == ["video"]
    assert "t2i" in families_read(ASSETS, select(ASSETS, "+training/pretrain_256"))
    (tmp_path / "clips").mkdir()
    (tmp_path / "clips/a.mp4").write_bytes(make_video(moving(1) * 100))
    clips = f"sources.video.uri={tmp_path / 'clips'}"
    command = ["run", "--recipe", "folder", "--set", clips, "--select", "video/selected"]
    monkeypatch.setattr(sys, "argv", ["nextscale", *command, "--home", str(tmp_path / "home")])
    assert main() == 1
    fix = "curation.video.motion.min_change=0"
    assert f"Set {fix} (now 0.004)" in capsys.readouterr().err.splitlines()[-1]
    sys.argv += ["--set", fix]
    assert main() == 1
    fix = "curation.video.frame_filters.min_difference=0"
    assert f"Set {fix}" in capsys.readouterr().err.splitlines()[-1]
    sys.argv += ["--set", fix]
    assert main() == 0
    said = capsys.readouterr().out
    (last,) = (line for line in said.splitlines() if line.startswith("output of video/selected"))
    assert (Path(last.partition(": ")[2]) / "data/catalogue.parquet").exists()
