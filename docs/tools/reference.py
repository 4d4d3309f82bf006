"""Write the generated files. They are committed, so that editors and readers of the repository have them."""

from __future__ import annotations

import json
from pathlib import Path

from docs.tools.api import api_page
from docs.tools.commands import commands_page
from docs.tools.recipe import recipe_page
from docs.tools.sampling_keywords import KEYWORDS_FILE, keywords_source
from nextscale.jobs.recipe.schema import editor_schema, recipe_schema
from nextscale.pipelines.cli.main import app

ROOT = Path(__file__).parents[2]


def generated() -> dict[str, str]:
    """The text of each file, by its path in the repository."""
    return {
        "docs/reference/recipe.md": recipe_page(recipe_schema()),
        "docs/reference/commands.md": commands_page(app),
        "docs/reference/api.md": api_page(ROOT),
        "pipelines/recipes/recipe.schema.json": json.dumps(editor_schema(), indent=1) + "\n",
        KEYWORDS_FILE: keywords_source(),
    }


if __name__ == "__main__":
    for path, text in generated().items():
        (ROOT / path).write_text(text, encoding="utf-8")
