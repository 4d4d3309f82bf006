"""docs/reference/curation.md: every example is a recipe's, and the reasons of the filters are those that there are."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

import pytest
import yaml
from pydantic import TypeAdapter

from nextscale.infra.config.section import Section
from nextscale.jobs.common.recipe import Curation
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.edit import rules as edit
from nextscale.jobs.curate.edit.settings import EditFilters
from nextscale.jobs.curate.pictures import rules as pictures
from nextscale.jobs.curate.pictures.settings import Filters
from nextscale.jobs.curate.rules import Rule
from nextscale.jobs.curate.subject import rules as subject
from nextscale.jobs.curate.subject.settings import SubjectCuration
from nextscale.jobs.curate.t2i import rules as t2i
from nextscale.jobs.curate.t2i.settings import Selection
from nextscale.jobs.curate.text import rules as text
from nextscale.jobs.curate.text.settings import TextFilters
from nextscale.jobs.curate.thinking import rules as thinking
from nextscale.jobs.curate.thinking.settings import ThinkingFilters
from nextscale.jobs.curate.understanding import rules as understanding
from nextscale.jobs.curate.understanding.settings import Dialogues
from nextscale.jobs.curate.video import rules as video
from nextscale.jobs.curate.video.settings import (
    FrameFilters,
    PaperMotion,
    ResidualMotion,
    SourceScores,
    VideoFilters,
)
from nextscale.jobs.ingest.sources.settings import Sources

PAGE = (Path(__file__).parents[3] / "docs/reference/curation.md").read_text(encoding="utf-8")
SECTIONS = {"sources": Sources, "curation": Curation, "vlm": VlmSettings}


@pytest.mark.parametrize("example", re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL))
def test_an_example_is_a_recipes(example: str) -> None:
    sections = yaml.safe_load(example)
    sections |= {"sources": {"t2i": {"kind": "scenes", "count": 1}} | sections.get("sources", {})}
    for name, section in sections.items():
        TypeAdapter(SECTIONS[name]).validate_python(section)


@pytest.mark.parametrize(
    ("rules", "defaults"),
    [
        (pictures.RULES, Filters()),
        (t2i.SELECTION, Selection()),
        (edit.RULES, EditFilters()),
        (text.RULES, TextFilters()),
        (understanding.RULES, Dialogues()),
        (thinking.TEXT_RULES, ThinkingFilters()),
        (subject.RULES, SubjectCuration()),
        (video.SOURCE_RULES, SourceScores()),
        (video.RULES, VideoFilters()),
        (video.COMPARING_RULES, FrameFilters()),
        (video.MOTION_RULES["residual"], ResidualMotion()),
        (video.MOTION_RULES["paper"], PaperMotion()),
    ],
)
def test_the_page_has_every_rule_as_it_is(rules: Sequence[Rule], defaults: Section) -> None:
    lines = [rule.describe(defaults) for rule in rules]
    missing = "\n".join(line for line in lines if line not in PAGE)
    assert not missing, f"add to the family's table of rules in docs/reference/curation.md:\n{missing}"
    assert "\n".join(lines) in PAGE, "docs/reference/curation.md lists these rules in another order"


def test_the_filters_reasons_are_all_there() -> None:
    (row,) = (line for line in PAGE.splitlines() if line.startswith("| `t2i/filtered`"))
    assert tuple(re.findall("`([a-z_]+)`", row.split(" | ")[2])) == pictures.REASONS, row
