"""Retired judges and benchmarks that are not downloaded are reported before a run."""

import re
from pathlib import Path

import pytest
import yaml
from tests.jobs.benchmarks import official_files

from nextscale.infra.errors import UserError
from nextscale.jobs.benchmarks.settings import Judge, PromptSettings, ScoreSettings
from nextscale.jobs.plan.preflight.benchmarks import require_benchmarks, retired_models

LOCAL = "http://127.0.0.1/v1"
PAGE = (Path(__file__).parents[4] / "docs/reference/benchmarks.md").read_text()
SECTION = PAGE.split("\n## Judges")[1].split("\n## ")[0]


def warnings_about(model):
    settings = ScoreSettings(scorer=Judge(base_url=LOCAL, model=model), repository=None, min_scored=1)
    return retired_models({"evaluation/sft/b": settings, "evaluation/rl/b": settings})


@pytest.mark.parametrize("model", ["gpt-4o-2024-05-13", "gpt-4.1", "openai/gpt-4.1-2025-04-14"])
def test_the_papers_judges_are_warned_of_once_with_the_documented_date(model):
    (warning,) = warnings_about(model)
    day = re.fullmatch(r"evaluation/sft/b: OpenAI .*shut \S+ down on (\S+)\. .*benchmarks\.md.*", warning)[1]
    assert re.search(rf"`{model.removeprefix('openai/')}`.*\| {day} \|", SECTION)


def test_the_documented_judges_are_valid_and_not_retired():
    judges = [
        Judge(**yaml.safe_load(one)["scorer"]) for one in re.findall(r"```yaml(.*?)```", SECTION, re.DOTALL)
    ]
    assert [warnings_about(judge.model) for judge in judges] == [[], []]


@pytest.mark.parametrize(
    ("kind", "missing", "fix"),
    [
        ("geneval", "repository", "git clone https://github.com/djghosh13/geneval "),
        ("gedit", "dataset", "hf download stepfun-ai/GEdit-Bench"),
        ("imgedit", "dataset", "PKU-YuanGroup/ImgEdit"),
    ],
)
def test_a_benchmark_that_is_not_downloaded_says_how_to_get_it(tmp_path, kind, missing, fix):
    settings = official_files.write(kind, tmp_path)
    require_benchmarks({"prompts/b": PromptSettings(**settings)})
    (tmp_path / "empty").mkdir()
    for folder in ("empty", "absent"):
        with pytest.raises(UserError, match=f"not downloaded yet.*{fix}"):
            require_benchmarks({"prompts/b": PromptSettings(**settings | {missing: str(tmp_path / folder)})})
