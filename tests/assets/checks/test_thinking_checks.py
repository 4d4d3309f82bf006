"""The checks of thinking before drawing: they fail for a wrong output, and for no right one."""

from __future__ import annotations

from pathlib import Path

import pytest
from support import commit
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.checks import Published
from nextscale.assets.curate.thinking import ORDER
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import Document, Segment, TextSegment
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.curate.documents import drawing_document
from nextscale.pipelines.project import load_recipe

GIVEN, THOUGHT = TextSegment(text="a riddle", loss=False), TextSegment(text="its solution")
PICTURE = {"format": "png", "width": 9, "height": 9, "sha256": "0" * 64}


def passes(folder: Path, change: tuple[int, ...] | None = None, segment: Segment | None = None) -> bool:
    """Whether a document passes with its segments in this order, and the second one replaced."""
    document, media = drawing_document(7, "thinking", [PICTURE], [b"x"], "a riddle", {}, "its solution")
    segments = [document.segments[place] for place in change or (0, 1, 2)]
    if segment:
        segments[1] = segment
    changed = Document.model_validate(document.model_dump() | {"segments": tuple(segments)})
    entry = Output(str(folder)).publish("data/000000.tar", tar_bytes([(changed, media)]), 1)
    commit(folder, "thinking/written", [entry], 1)
    return ORDER.run(Published(str(folder), read_manifest(str(folder)), {}, None)).passed


def test_every_document_thinks_before_it_draws(tmp_path: Path) -> None:
    assert passes(tmp_path / "right")
    assert not passes(tmp_path / "late", (0, 2, 1))
    assert not passes(tmp_path / "without", (0, 2))
    assert not passes(tmp_path / "not learnt", segment=GIVEN)


UNMIXED = "stages.sft.mixture={t2i: 1}"


def keys(*overrides: str) -> set[str]:
    recipe = load_recipe(ALL_FAMILIES, list(overrides))
    return {asset.key for asset in job_assets(recipe) if "thinking" in (asset.key + "".join(asset.inputs))}


def test_documents_come_from_pictures_a_source_or_both() -> None:
    source = "sources.thinking={kind: jsonl, uri: ./triplets}"
    made, given = {"thinking/written"}, {"thinking/scored", "thinking/triplets"}
    assert keys(UNMIXED) == made
    assert keys(UNMIXED, source) == made | given
    assert keys(UNMIXED, source, "curation.thinking.share=0") == given
    assert keys(UNMIXED, source, "curation.thinking=null") == set()


def test_stages_may_mix_them_if_there_are_any() -> None:
    assert "tokens/thinking" in keys()
    with pytest.raises(UserError, match="sft mixes thinking, but the sources provide"):
        load_recipe(ALL_FAMILIES, ["curation.thinking.share=0"])


def test_limits_for_pictures_do_not_ask_about_curated_ones_again() -> None:
    def name(*overrides: str) -> str:
        recipe = load_recipe(ALL_FAMILIES, [UNMIXED, *overrides])
        (asset,) = (asset for asset in job_assets(recipe) if asset.key == "thinking/written")
        return asset.fingerprint(recipe, None, {})

    assert name("curation.thinking.filters.min_side=99") == name()
    assert name("curation.thinking.filters.min_reasoning=99") != name()
