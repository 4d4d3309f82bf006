"""What users read has the field's terms: "image", "generate". Identifiers and stored values are exempt."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCES = ("infra", "model", "jobs", "assets", "pipelines")

# Not as a part of a name, a path or a regular expression.
AVOIDED = re.compile(
    r"(?<![\w/|.-])(?:pictures?|draws?|drawn|drew|by lot|anew|mends?|patience|pleases)(?![\w/|]|\.\w)", re.I
)

MODEL_INPUTS = (
    "jobs/benchmarks/editcanvas/tasks.py",
    "jobs/curate/edit/operations/",
    "jobs/curate/subject/documents.py",
    "jobs/curate/understanding/tasks.py",
    "jobs/sample_data/scenes/",
    "jobs/common/media/text_checks/",
    "jobs/common/vlm/prompts/",
    "model/make_text_tokenizer.py",
)
"""Prompts, training texts and their checks: other words would change what models learn and answer."""

STORED = {
    "assets/execution/metadata.py": ("current pictures", "picture: "),
    "assets/execution/reporter.py": "picture: ",
    "jobs/curate/edit/measured.py": "A picture cannot be read: ",
    "jobs/curate/understanding/spec.py": "pictures turns ",
    "jobs/curate/web/spec.py": " opening characters ",
    "jobs/curate/subject/candidates.py": "a picture stands in ",
    "jobs/ingest/sources/published/uniworld.py": "picture ",
    "jobs/common/vlm/invalid_answers.py": "Is there readable text in the picture?",
    "jobs/common/vlm/request.py": "Picture ",
    "pipelines/compare_packers.py": "picture: ",
}
"""How single strings start that are keys, column names, parts of prompts, or hashed with a catalogue."""

PHOTOGRAPHERS = r"\[(?:\\.|[^]\n])*\]\(https://www\.flickr\.com/[^)]*\)"
"""Their names are what they are, such as Drew."""

NOT_PROSE = {
    ".md": rf'(?s){PHOTOGRAPHERS}|```.*?```|`[^`]*`|\]\([^)]*\)|"[^"\n]*"',
    ".html": r'(?s)\{\{.*?\}\}|\{%.*?%\}|\{#.*?#\}|\b(?!title|alt|aria-label|placeholder)[\w-]+="[^"]*"',
    ".yaml": r"(?m)^[^#\n]*|`[^`]*`",
}


def phrases(source):
    """The strings of a module that have several words, without docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    values = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [value for value in values if isinstance(value, str) and " " in value]


def avoided_in(path, text):
    if not AVOIDED.search(text):
        return []
    if path.endswith(".py"):
        texts = [
            re.sub(r"`[^`]*`", "", one) for one in phrases(text) if not one.startswith(STORED.get(path, ()))
        ]
    else:
        texts = re.sub(NOT_PROSE[Path(path).suffix], "", text).splitlines()
    return [f"{path}: {one.strip()[:100]}" for one in texts if AVOIDED.search(one)]


@pytest.mark.integration
def test_messages_pages_recipes_and_docs_have_the_standard_terms():
    files = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    files += [
        one for name in SOURCES for one in (ROOT / name).rglob("*") if one.suffix in (".py", *NOT_PROSE)
    ]
    found = []
    for file in files:
        path = file.relative_to(ROOT).as_posix()
        if not path.startswith((*MODEL_INPUTS, "docs/reference/glossary.md")):
            found += avoided_in(path, file.read_text(encoding="utf-8"))
    assert not found, "\n".join(["use the terms of docs/reference/glossary.md:", *found])


@pytest.mark.parametrize(
    ("path", "prose", "name"),
    [
        ("a.py", 'raise ValueError(f"{n} pictures are left")', '"""A picture."""\nkey = "pictures"'),
        ("a.md", "It draws a cat.", "Set `by: picture`, see [this](pictures/a.png)."),
        ("a.html", '<img alt="a picture">', '<a class="picture" href="/draw">{{ picture }}</a>'),
        ("a.yaml", "size: 64  # of a picture", "by: picture  # or `caption`"),
    ],
)
def test_prose_is_refused_and_names_are_not(path, prose, name):
    assert avoided_in(path, prose)
    assert not avoided_in(path, name)
