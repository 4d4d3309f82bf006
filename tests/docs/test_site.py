"""`make docs` on a small repository: it needs no network, and is strict about links."""

import re
from pathlib import Path

import pytest
import yaml

from docs.tools.site import build

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]
INDEX = "# Home\n\n## Guides\n\n| page |\n|---|\n| [Guide](guide.md) |\n"

FROZEN = ("model/weights/", "tests/releases/")
"""The records of earlier releases are never edited, so they may name a page that redirects."""


def built(root, guide, other=None):
    (root / "docs/tools").mkdir(parents=True)
    (root / "docs/tools/redirects.yml").write_text("old.md: guide.md")
    (root / "docs/index.md").write_text(INDEX)
    (root / "docs/guide.md").write_text(f"# Guide\n\n## Set `a.b` (MoE)\n\n{guide}\n")
    (root / "README.md").write_text("# Read me\n\n## Install\n")
    (root / "result.json").write_text('{"seconds": 12345}')
    if other:
        (root / "docs" / other).write_text("# Other\n")
    return "\n".join(build(root, root / "build"))


def dead_references(text):
    """Mentions of `docs/page.md#anchor` without such a page or heading."""
    for mention, page, anchor in re.findall(r"((?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?)", text):
        headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text(), re.M) if (ROOT / page).exists() else []
        anchors = {re.sub(r"[^\w -]", "", one.lower()).replace(" ", "-") for one in headings}
        if not anchors or anchor not in {"", *anchors}:
            yield mention


def test_the_pages_that_messages_and_recipes_name_exist():
    folders = (
        "assets",
        "bench",
        "bootstrap",
        "examples",
        "infra",
        "jobs",
        "model",
        "pipelines",
        "src",
        "tests",
    )
    kinds = (".py", ".yaml", ".html", ".js", ".json", ".md", ".sbatch")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*") if file.suffix in kinds]
    files += [ROOT / name for name in ("Makefile", "pyproject.toml", "README.md", "CONTRIBUTING.md")]
    redirects = yaml.safe_load((ROOT / "docs/tools/redirects.yml").read_text())
    dead = []
    for file in set(files) - {Path(__file__)}:
        text, path = file.read_text(), file.relative_to(ROOT).as_posix()
        for mention in dead_references(text):
            if not (path.startswith(FROZEN) and mention.removeprefix("docs/").partition("#")[0] in redirects):
                dead.append((path, mention))
    made_up = {("tests/jobs/ingest/sources/test_page_folders.py", "docs/notes.md")}  # a file in a dataset
    assert set(dead) - made_up == set()
    control = "docs/index.md#start, docs/index.md#gone, docs/gone.md"
    assert list(dead_references(control)) == ["docs/index.md#gone", "docs/gone.md"]


def test_linked_files_are_in_the_site_and_nothing_is_loaded_from_a_network(tmp_path):
    links = "[a](#set-ab-moe) [b](../README.md#install) [c](../result.json) `[no](link.md)`"
    assert built(tmp_path, links) == ""
    site = tmp_path / "build/site"
    page = (site / "guide.html").read_text()
    assert 'href="repository/result.json.html"' in page
    assert "guide.html" in (site / "old.html").read_text()
    assert "12345" in (site / "repository/result.json.html").read_text()
    assert not re.findall(r'<(?:script|link|img)[^>]*"https?:', page)


def test_missing_files_missing_anchors_and_unlisted_pages_fail(tmp_path):
    files = ["gone.md", "../gone.json", "gone.png", "../.."]
    anchors = ["#gone", "index.md#gone", "../README.md#gone"]
    problems = built(tmp_path, "\n".join(f"[a]({link})" for link in files + anchors), other="other.md")
    for line, name in enumerate(files, 5):
        assert f"docs/guide.md:{line}: there is no {name}" in problems
    for line in (9, 10, 11):
        assert f"guide.md:{line}:" in problems
    assert "docs/other.md: add a row" in problems
