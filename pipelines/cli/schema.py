"""Implement `nextscale schema`, which prints the JSON Schema of recipes."""

from __future__ import annotations

import json


def schema() -> None:
    """Print the JSON Schema of recipes, with which an editor completes, explains and checks their keys.

    Save it beside your recipe, and start the recipe with the line
    `# yaml-language-server: $schema=recipe.schema.json`, as the shipped ones do.

    Examples:

    - `nextscale schema > recipe.schema.json`: write the file
    """
    from nextscale.jobs.recipe.schema import editor_schema

    print(json.dumps(editor_schema(), indent=1))
