"""Shared code asks a family's spec or behaviour. It neither compares a family's name nor lists such names."""

import ast
import re
from fnmatch import fnmatch
from pathlib import Path

import pytest

from nextscale.infra.families import FAMILIES

ROOT = Path(__file__).parents[1]

NOT_SHARED = (
    "infra/families.py",
    *(f"*/curate/{family}[/.]*" for family in FAMILIES),
    "jobs/ingest/sources/survey/*",  # It recognises the layouts of particular families.
    "jobs/sample_data/*",
    "pipelines/migrate/*",  # The families of an earlier release never change.
)

COMMON_WORDS = {"text", "video", "edit", "subject", "web"}
"""Names that are also kinds of record, columns or actions. They count only beside the word `family`."""


def list_names(node):
    """Return the family names in a literal, or among the items or keys of a literal collection."""
    items = node.keys if isinstance(node, ast.Dict) else getattr(node, "elts", [node])
    return {one.value for one in items if isinstance(one, ast.Constant) and one.value in FAMILIES}


def find_family_comparisons(source):
    lines = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Compare):
            operands = [node.left, *node.comparators]
        elif isinstance(node, ast.Match):
            operands = [node.subject, *(one for case in node.cases for one in ast.walk(case.pattern))]
        else:
            if len(names := list_names(node)) > 1 and names - COMMON_WORDS:
                lines.add(node.lineno)
            continue
        if names := set().union(*map(list_names, operands)):
            code = [ast.unparse(one) for one in operands]
            is_kind = any(one.endswith(("kind", "benchmarks")) for one in code)
            if not is_kind and (names - COMMON_WORDS or re.search(r"famil|\.tokens|given\(", " ".join(code))):
                lines.add(node.lineno)
    return sorted(lines)


def test_shared_code_names_no_family():
    found = []
    for layer in ("infra", "jobs", "assets", "pipelines"):
        for path in sorted((ROOT / layer).rglob("*.py")):
            name, source = path.relative_to(ROOT).as_posix(), path.read_text()
            is_shared = not any(fnmatch(name, pattern) for pattern in NOT_SHARED)
            if is_shared and any(f'"{family}"' in source for family in FAMILIES):
                found += [f"{name}:{line}" for line in find_family_comparisons(source)]
    assert not found, f"use a field of FamilySpec or a method of Behaviour in {found}"


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ('document.family == "edit"', True),
        ('name != "t2i"', True),
        ('family in ("text", "video")', True),
        ('"video" in recipe.sources.given()', True),
        ('BUILDERS = {"edit": a, "thinking": b}', True),
        ('Exported = Literal["t2i", "edit"]', True),
        ('match family:\n    case "video" | "text": pass', True),
        ('SOURCE_SPECS[family].record_kind == "video"', False),
        ('mode == "text"', False),
        ('def export(family="t2i"): pass', False),
    ],
)
def test_a_comparison_is_found(source, is_found):
    assert bool(find_family_comparisons(source)) == is_found


@pytest.mark.parametrize("family", FAMILIES)
def test_the_registry_loads_nothing_but_plain_data(family):
    for name in ("__init__.py", "spec.py"):
        source = (ROOT / "jobs/curate" / family / name).read_text()
        imported = set(re.findall(r"^ *(?:from ([\w.]+) import|import ([\w.]+))", source, re.MULTILINE))
        assert set(map("".join, imported)) <= {"__future__", "typing", "nextscale.infra.family_spec"}
