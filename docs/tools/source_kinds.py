"""Generate the reference page of the kinds of source from the recipe's settings classes."""

from __future__ import annotations

from collections import defaultdict
from typing import get_args

from docs.tools.markdown import page, prose, table
from nextscale.infra.config.yaml_model import _models_in
from nextscale.jobs.ingest.sources.settings import Sources

INTRODUCTION = """\
The key `sources.<family>.kind` chooses how a source is read, and
[`nextscale inspect`](../guide/sources.md) detects it for you. The [recipe keys](recipe.md#sources) include
the settings of each kind."""


def source_kinds_page() -> str:
    """Return the Markdown page with a row for each kind of source, and the families that accept it."""
    families: dict[tuple[str, str], dict[str, None]] = defaultdict(dict)
    for family, field in Sources.model_fields.items():
        for model in _models_in(field.annotation):
            # A parametrised generic class, such as a mix, has its docstring on its base class.
            docstring = next(base.__doc__ for base in model.__mro__ if base.__doc__)
            for kind in get_args(model.model_fields["kind"].annotation):
                families[kind, docstring.partition("\n\n")[0]][f"`{family}`"] = None
    rows = sorted((f"`{kind}`", ", ".join(names), prose(text)) for (kind, text), names in families.items())
    return page(["# Kinds of source", INTRODUCTION, table(("kind", "families", "what it reads"), rows)])
