"""Build the documentation site into `build/docs/site`.

The build fails on a broken link or anchor, and on a page that no index lists. The addresses in
`redirects.yml` lead to the pages that have replaced them.

Pages link to each other and to source files by their paths in the repository. To make the site
self-contained, each linked file outside `docs/` becomes a page below `repository/`.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import yaml

TOOLS = Path(__file__).parent

INDEXES = {"Guide": "index.md", "Reference": "reference/index.md", "Results": "results/index.md"}
"""The index page of each tab of the site. Its tables give the tab's navigation."""

_CODE = r"^ *(?P<fence>`{3,}).*?^ *(?P=fence)|(?P<ticks>`+)[^`].*?(?P=ticks)"
_LINK = re.compile(_CODE + r"|\]\((?![a-z]+:)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)", re.M | re.S)
"""The pattern for relative Markdown links. It also matches code, to skip it; only a link sets `path`."""

_IMAGES = (".png", ".jpg", ".webp", ".gif", ".svg")
_LANGUAGES = {".py": "python", ".yaml": "yaml", ".sbatch": "bash"}


def build(root: Path, output: Path) -> list[str]:
    """Build the site from `root/docs` into `output/site`, and return a message for each problem found."""
    shutil.rmtree(output, ignore_errors=True)
    shutil.copytree(TOOLS / "theme", output / "pages/theme")
    docs = root / "docs"
    tabs = {name: _navigation(docs, index) for name, index in INDEXES.items() if (docs / index).exists()}
    listed = {*INDEXES.values(), *(page for tab in tabs.values() for pages in tab.values() for page in pages)}
    pages = sorted(docs.rglob("*.md"))
    problems = [
        f"{page.relative_to(root)}: add a row for this page to its index.md"
        for page in pages
        if page.relative_to(docs).as_posix() not in listed
    ]
    problems += _stage(root, pages, output / "pages")
    settings = yaml.safe_load((TOOLS / "zensical.yml").read_text(encoding="utf-8"))
    settings["nav"] = [
        {tab: [{"Overview": INDEXES[tab]}, *({name: pages} for name, pages in sections.items() if pages)]}
        for tab, sections in tabs.items()
    ]
    if (redirects := docs / "tools/redirects.yml").exists():
        moved = yaml.safe_load(redirects.read_text(encoding="utf-8"))
        settings["plugins"].append({"redirects": {"redirect_maps": moved}})
    (output / "mkdocs.yml").write_text(yaml.safe_dump(settings, sort_keys=False), encoding="utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    result = subprocess.run(command, cwd=output, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    report = re.sub(r"\x1b\[[\d;]*m", "", result.stdout)
    if result.returncode:
        problems.append(re.sub(r"(?s)(?<=found\n)Traceback.*", "", report))
    return problems


def _navigation(docs: Path, index: str) -> dict[str, list[str]]:
    """Map each heading of an index page to the pages in its table, as paths within the site."""
    navigation = {}
    for section in (docs / index).read_text(encoding="utf-8").split("\n## ")[1:]:
        links = re.findall(r"^\| \[.*?\]\(([^)#]*\.md)\)", section, re.M)
        files = (Path(os.path.normpath((docs / index).parent / link)) for link in links)
        navigation[section.partition("\n")[0]] = [_place(docs.parent, file).as_posix() for file in files]
    return navigation


def _stage(root: Path, pages: list[Path], folder: Path) -> list[str]:
    """Copy the pages and every file that they link to into a folder, rewriting the links.

    Returns:
        An error message for each link to a missing file.
    """
    problems: list[str] = []
    files = list(pages)

    def relinked(file: Path, match: re.Match[str]) -> str:
        if match["path"] is None:
            # In a table, GitHub needs `|` escaped even inside code, but the site would show the backslash.
            return match[0].replace(r"\|", "|") if match["ticks"] else match[0]
        target = Path(os.path.normpath(file.parent / match["path"]))
        if not (target.exists() and target.is_relative_to(root)):
            line = match.string.count("\n", 0, match.start()) + 1
            problems.append(f"{file.relative_to(root)}:{line}: there is no {match['path']}")
            return "]()"
        if target not in files:
            files.append(target)
        path = os.path.relpath(_place(root, target), _place(root, file).parent)
        return f"]({path}{match['anchor'] or ''})"

    for file in files:  # This list grows as `relinked` finds linked files.
        staged = folder / _place(root, file)
        staged.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix in _IMAGES:
            shutil.copy(file, staged)
        elif file.suffix == ".md":
            text = _LINK.sub(partial(relinked, file), file.read_text(encoding="utf-8"))
            staged.write_text(text, encoding="utf-8")
        else:
            staged.write_text(_source_page(root, file), encoding="utf-8")
    return problems


def _place(root: Path, file: Path) -> Path:
    """Return the path within the site for a file or folder of the repository."""
    inside = file.is_relative_to(root / "docs")
    path = file.relative_to(root / "docs") if inside else "repository" / file.relative_to(root)
    return path if file.suffix in (".md", *_IMAGES) else Path(f"{path}.md")


def _source_page(root: Path, file: Path) -> str:
    """Return a Markdown page that shows a source file's text or a folder's listing, hidden from search."""
    if file.is_dir():
        text = "\n".join(sorted(one.name for one in file.iterdir() if one.name != "__pycache__"))
    else:
        text = file.read_text(encoding="utf-8", errors="replace")
    code = f"``````{_LANGUAGES.get(file.suffix, 'text')}\n{text.rstrip()}\n``````"
    return f"---\nsearch: {{exclude: true}}\n---\n\n# `{file.relative_to(root)}`\n\n{code}\n"


if __name__ == "__main__":
    repository = TOOLS.parents[1]
    if found := build(repository, repository / "build/docs"):
        sys.exit("\n".join(found))
    print(f"open {(repository / 'build/docs/site/index.html').as_uri()}")
