"""Every recorded result can be reproduced from a commit, and some page uses it."""

import json
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def faults(root):
    pages = "".join(page.read_text() for page in (root / "docs").rglob("*.md"))
    for path in sorted((root / "bench/results").glob("*.json")):
        commit = json.loads(path.read_text())["commit"]
        if not re.fullmatch("[0-9a-f]+", commit):
            yield f"{path.name} is of {commit}: commit, then measure again"
        if f"results/{path.name}" not in pages:
            yield f"no page links to {path.name}"


def test_results_are_of_a_commit_and_linked():
    assert list(faults(ROOT)) == []


def test_a_result_of_uncommitted_code_without_a_link_is_found(tmp_path):
    (tmp_path / "bench/results").mkdir(parents=True)
    (tmp_path / "bench/results/a-cpu.json").write_text('{"commit": "0123abcd-dirty"}')
    assert len(list(faults(tmp_path))) == 2
