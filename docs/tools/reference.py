"""Write the generated files: the reference pages, the recipe's schema and baseline, and sampling keywords.

The files are committed, so that code editors and readers of the repository can use them without a build.
"""

from __future__ import annotations

import json
from pathlib import Path

from docs.tools.api import api_page
from docs.tools.baseline import format_baseline
from docs.tools.commands import commands_page
from docs.tools.limits import limits_page
from docs.tools.recipe import recipe_page
from docs.tools.results import results_pages
from docs.tools.rules import rules_page
from docs.tools.sampling_keywords import KEYWORDS_FILE, keywords_source
from docs.tools.source_kinds import source_kinds_page
from nextscale.jobs.recipe.schema import editor_schema, recipe_schema
from nextscale.pipelines.cli.main import app

ROOT = Path(__file__).parents[2]


def generated() -> dict[str, str]:
    """Return the text of every generated file, keyed by its path in the repository."""
    return {
        "docs/reference/recipe.md": recipe_page(recipe_schema()),
        "docs/reference/commands.md": commands_page(app),
        "docs/reference/api.md": api_page(ROOT),
        "docs/reference/rules.md": rules_page(),
        "docs/reference/source-kinds.md": source_kinds_page(),
        "docs/reference/limits.md": limits_page(),
        **results_pages(ROOT),
        "pipelines/recipes/recipe.schema.json": json.dumps(editor_schema(), indent=1) + "\n",
        "jobs/common/fingerprints/baseline.json": format_baseline(ROOT),
        KEYWORDS_FILE: keywords_source(),
    }


if __name__ == "__main__":
    for path, text in generated().items():
        (ROOT / path).write_text(text, encoding="utf-8")
