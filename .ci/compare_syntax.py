"""Check that commits change only docstrings, comments and formatting in Python files.

    python .ci/compare_syntax.py COMMIT...

Each commit is compared with its parent. The exit status is 1 if any syntax tree differs in another way.
"""

from __future__ import annotations

import argparse
import ast
import subprocess
import sys


class _DocstringRemover(ast.NodeTransformer):
    """Removes every string that is a statement of its own, which includes the docstrings of attributes."""

    def visit_Expr(self, node: ast.Expr) -> ast.Expr | None:
        is_docstring = isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)
        return None if is_docstring else node


def dump_code(source: str) -> str:
    """Return the syntax tree of a module without its docstrings, as text."""
    return ast.dump(_DocstringRemover().visit(ast.parse(source)))


def list_code_changes(commit: str) -> list[str]:
    """Return the Python files that a commit adds or deletes, or whose code it changes."""
    fields = _git("diff", "--name-status", "--no-renames", "-z", f"{commit}^", commit, "--", "*.py").split(
        "\0"
    )
    return [
        path
        for status, path in zip(fields[0::2], fields[1::2], strict=False)
        if status != "M"
        or dump_code(_git("show", f"{commit}^:{path}")) != dump_code(_git("show", f"{commit}:{path}"))
    ]


def _git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("commits", nargs="+", metavar="COMMIT")
    changes = {commit: list_code_changes(commit) for commit in parser.parse_args().commits}
    for commit, paths in changes.items():
        print(f"{commit}: {'code changed in ' + ', '.join(paths) if paths else 'the code is unchanged'}")
    sys.exit(any(changes.values()))
