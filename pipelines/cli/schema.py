"""Implement `nextscale schema`, which prints the JSON Schema of recipes."""

from __future__ import annotations

import json


def schema() -> None:
    """Print the JSON Schema of recipes, for completion, help and validation in your editor.

    Save the schema beside your recipe. Then start the recipe with this line, as the shipped recipes do:
    `# yaml-language-server: $schema=recipe.schema.json`

    Examples:

    - `nextscale schema > recipe.schema.json`: write the file
    """
    from nextscale.jobs.recipe.schema import editor_schema

    print(json.dumps(editor_schema(), indent=1))
