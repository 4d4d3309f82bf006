"""Add the settings that are new to `baseline.json`, each with its present default. No entry is changed."""

from __future__ import annotations

import json
from copy import deepcopy
from importlib import import_module
from pathlib import Path

from nextscale.infra.config.section import default_to_json, get_default
from nextscale.jobs.common.fingerprints.baseline import (
    BASELINE,
    has_fixed_default,
    list_sections,
    look_up_defaults,
)


def format_baseline(root: Path) -> str:
    """Return the text of `baseline.json`, with one line for each class."""
    files = sorted(root.glob("jobs/**/*settings.py"))
    modules = {".".join(["nextscale", *file.relative_to(root).with_suffix("").parts]) for file in files}
    for module in (*modules, "nextscale.jobs.recipe"):
        import_module(module)
    packages = ("nextscale.jobs.recipe", "nextscale.infra.config", "nextscale.infra.plugins")
    sections = (
        one for one in list_sections() if one.__module__ in modules or one.__module__.startswith(packages)
    )
    table = deepcopy(BASELINE)
    for section in sorted(sections, key=lambda one: (len(one.__mro__), one.__module__)):
        entry, known = table.setdefault(section.__name__, {}), look_up_defaults(section, table)
        for name, field in section.model_fields.items():
            if has_fixed_default(field):
                default = default_to_json(get_default(field))
                # A new class may override the default of its base class.
                if name not in known or (section.__name__ not in BASELINE and known[name] != default):
                    assert name not in entry, f"two classes are called {section.__name__}. Rename the new one"
                    entry[name] = default
    lines = (f" {json.dumps(name)}: {json.dumps(table[name], ensure_ascii=False)}" for name in sorted(table))
    return "{\n" + ",\n".join(lines) + "\n}\n"
