"""Every stage that asks a model stops where the model was away, and asks again when it is told to."""

from __future__ import annotations

from typing import Any

import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.checks import ANSWERED, Published, Verdict
from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.open import SourceVlm
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint, SourceText, VlmSettings
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.t2i.settings import CaptionSettings
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.includes import SHIPPED
from nextscale.pipelines.project import load_recipe

ASKING = ["t2i/captioned", "understanding/written", "thinking/written", "edit/judged", "subject/confirmed"]
RECIPE = [
    "vlm.kind=openai",
    "vlm.base_url=http://127.0.0.1:8000/v1",
    "vlm.model=judge",
    "curation.t2i.captions.by=vlm",
    "curation.edit.judge=vlm",
    "curation.understanding.rewritten=0.1",
    "sources.edit.kind=scene_edits",
    "sources.edit.count=120",
    "sources.subject.kind=scene_albums",
    "sources.subject.count=120",
]


def check(vlm: VlmSettings | None, asked: int = 0, unreachable: int = 0, **more: int) -> Verdict:
    settings = CaptionSettings(source=FolderSource(uri="/in"), captions=Captions(), vlm=vlm)
    counts = {
        "asked": asked,
        "unreachable": unreachable,
        "answered": asked - unreachable - sum(more.values()),
    } | more
    metadata: dict[str, Any] = {} if vlm is None else {"vlm": counts}
    manifest = Manifest(
        asset="t2i/captioned", partition="d", fingerprint="f", files=(), counts=Counts(), metadata=metadata
    )
    return ANSWERED.run(Published("/out", manifest, {}, settings))


def server(**settings: Any) -> OpenAiEndpoint:
    return OpenAiEndpoint(base_url="http://127.0.0.1/v1", model="m", **settings)


@pytest.mark.parametrize(
    ("vlm", "asked", "unreachable"),
    [
        (None, 0, 0),
        (SourceText(), 9, 0),
        (server(), 0, 0),
        (server(), 100, 2),
        (server(min_answered=0.5), 2, 1),
        (server(min_answered=0), 2, 2),
    ],
)
def test_a_drop_of_which_enough_was_answered_passes(
    vlm: VlmSettings | None, asked: int, unreachable: int
) -> None:
    assert check(vlm, asked, unreachable).passed


@pytest.mark.parametrize(
    ("vlm", "asked", "unreachable"), [(server(), 100, 3), (server(), 1, 1), (server(min_answered=1), 1000, 1)]
)
def test_a_drop_of_which_too_little_was_answered_fails(
    vlm: VlmSettings, asked: int, unreachable: int
) -> None:
    verdict = check(vlm, asked, unreachable)
    assert not verdict.passed
    assert f"{unreachable} of {asked} questions" in verdict.why
    assert "raise vlm.round" in verdict.why


def test_a_drop_without_usable_answers_fails() -> None:
    assert "40 of 40 answers cannot be used" in check(server(), 40, malformed=40).why
    assert "none of 9 questions was answered" in check(server(), 9, refused=5, no_answer=4).why
    assert not check(server(), 40, malformed=11).passed
    assert check(server(), 40, malformed=10, refused=29).passed


@pytest.mark.parametrize(("captions", "passes"), [("aaaaaaa", False), ("aaaaaab", True), ("aaa", True)])
def test_a_small_drop_with_one_caption_for_all_fails(tmp_path, captions, passes) -> None:
    transcript = Transcript(Output(str(tmp_path)), "unit")
    asked = [
        Question(str(n), "caption", Caption, (bytes(n),), own=Caption(caption=text))
        for n, text in enumerate(captions)
    ]
    transcript.ask(SourceVlm(), server(), asked)
    manifest = Manifest(
        asset="a",
        partition="d",
        fingerprint="f",
        files=transcript.publish(),
        counts=Counts(),
        metadata={"vlm": transcript.usage},
    )
    settings = CaptionSettings(source=FolderSource(uri="/in"), captions=Captions(), vlm=server())
    assert ANSWERED.run(Published(str(tmp_path), manifest, {}, settings)).passed == passes


def test_only_stages_that_ask_a_model_are_outdated_and_only_a_local_one_takes_gpus() -> None:
    def captioned(*settings: str) -> Any:
        return next(one for one in job_assets(load_recipe(ALL_FAMILIES, [*settings])) if one.key == ASKING[0])

    assert int(captioned(*RECIPE).version) == int(captioned().version) + 1
    assert captioned(*RECIPE).resources.gpus == 0
    assert captioned("vlm={kind: transformers, model: m, device: cuda}").resources.gpus == 1


@pytest.mark.parametrize(("more", "source"), [([], "captioned"), (["curation.t2i.embedding={}"], "filtered")])
def test_the_small_encoder_learns_from_written_captions_unless_they_wait_for_it(more, source) -> None:
    folder = str(SHIPPED / "folder.yaml")
    assets = job_assets(load_recipe(folder, ["vlm={kind: transformers, model: m}", *more]))
    keys = [asset.key for asset in assets]
    assert f"t2i/{source}" in assets[keys.index("tokenizer/semantic")].inputs
    assert keys.index(f"t2i/{source}") < keys.index("tokenizer/semantic")


def fingerprints(recipe: Recipe) -> dict[str, str]:
    assets = {asset.key: asset for asset in job_assets(recipe)}
    return {key: assets[key].fingerprint(recipe, None, {}) for key in ASKING}


def test_every_stage_that_asks_has_the_check() -> None:
    assets = {asset.key: asset for asset in job_assets(load_recipe(ALL_FAMILIES, RECIPE))}
    assert all(ANSWERED in assets[key].checks for key in ASKING)


def test_another_round_is_another_output_and_another_limit_is_not() -> None:
    first = fingerprints(load_recipe(ALL_FAMILIES, RECIPE))
    assert fingerprints(load_recipe(ALL_FAMILIES, [*RECIPE, "vlm.min_answered=0.5"])) == first
    again = fingerprints(load_recipe(ALL_FAMILIES, [*RECIPE, "vlm.round=1"]))
    assert all(again[key] != first[key] for key in ASKING)
