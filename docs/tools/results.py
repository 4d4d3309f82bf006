"""End each page of `docs/results/` with the commit, hardware and command of the results files that it links.

`make reference` includes this step. `python -m docs.tools.results` runs it alone, which is much quicker.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from docs.tools.markdown import GENERATED, table

HEADING = "## Commits, hardware and commands"

INTRODUCTION = "Each figure on this page describes the code at the commit of its results file."


def results_pages(root: Path) -> dict[str, str]:
    """Return the text of each results page with a current last section, by its path in the repository."""
    pages = {}
    for path in sorted((root / "docs/results").glob("*.md")):
        text = path.read_text(encoding="utf-8").partition(HEADING)[0].rstrip()
        names = dict.fromkeys(re.findall(r"bench/results/([\w.-]+\.json)", text))
        if not names:
            continue
        rows = [_describe_file(root / "bench/results" / name) for name in names]
        files = table(("results file", "commit", "hardware", "command"), rows)
        blocks = [text, HEADING, GENERATED, INTRODUCTION, files]
        pages[path.relative_to(root).as_posix()] = "\n\n".join(blocks) + "\n"
    return pages


def _describe_file(path: Path) -> tuple[str, ...]:
    """Return the table row for one results file."""
    result = json.loads(path.read_text(encoding="utf-8"))
    cores = result["hardware"]["cores"]
    processor = re.sub(r"\(R\)| Processor", "", result["hardware"]["processor"])
    hardware = f"{processor}, {cores} {'core' if cores == 1 else 'cores'}"
    link = f"[{path.stem}](../../bench/results/{path.name})"
    return link, f"`{result['commit'][:8]}`", hardware, f"`{result['command']}`"


if __name__ == "__main__":
    repository = Path(__file__).parents[2]
    for name, content in results_pages(repository).items():
        (repository / name).write_text(content, encoding="utf-8")
