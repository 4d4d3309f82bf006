"""The part of a module that one of its names depends on, so that adding a function leaves the others alone.

In doubt, a statement counts: only plain definitions that nothing used refers to are left out.
"""

from __future__ import annotations

import ast
import warnings
from functools import lru_cache

_BY_NAME = frozenset(
    {"globals", "locals", "vars", "eval", "exec", "modules", "__globals__", "__getattr__", "__dict__"}
)
"""With these, code can reach a definition without naming it."""

_PLAIN_DECORATORS = frozenset({"cache", "lru_cache", "dataclass", "no_grad", "inference_mode"})
"""Any other may register what it decorates."""

_PLAIN_BASES = frozenset({"object", "Module", "NamedTuple", "Exception"})


def parsed(text: str) -> ast.Module | None:
    """None if it is not valid Python: loading it will say why."""
    with warnings.catch_warnings(action="ignore"):
        try:
            return ast.parse(text)
        except (SyntaxError, ValueError, RecursionError):
            return None


@lru_cache(maxsize=64)
def used_by(text: str, name: str) -> str:
    """A module's text without the definitions that `name` does not need, and the comments above them."""
    tree = parsed(text)
    if tree is None:
        return text
    statements = tree.body
    named = {word for statement in statements for word in _words(statement)} | {name}
    kept = {one for one in statements if not _only_defines(one, named)}
    while True:
        needed = {word for statement in kept for word in _words(statement)} | {name}
        more = {one for one in statements if one not in kept and _bound(one) & needed}
        if not more:
            break
        kept |= more
    if needed & _BY_NAME or any("__getattr__" in _bound(one) for one in statements):
        return text
    return _text_of(text, statements, kept)


def _text_of(text: str, statements: list[ast.stmt], kept: set[ast.stmt]) -> str:
    lines, found, done = text.split("\n"), [], 0
    for statement in statements:
        end = statement.end_lineno or statement.lineno
        if statement in kept:
            # Not below `done` alone: a statement that is left out may share the first line.
            own = lines[min(done, statement.lineno - 1) : end]
            found.append("\n".join(own).strip("\n"))
        done = end
    return "\n".join([*found, *filter(str.strip, lines[done:])])


def _only_defines(statement: ast.stmt, named: set[str]) -> bool:
    """Whether a statement does nothing but bind names; `named` are all that the module refers to."""
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return _bound(statement) <= named  # otherwise it is there for its effect, or is a `*`
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        nodes = list(ast.walk(statement))
        changes = any(isinstance(one, ast.Attribute | ast.Subscript) and _is_stored(one) for one in nodes)
        return not changes and not any(isinstance(one, ast.Call) for one in nodes)
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        bases = getattr(statement, "bases", [])
        is_plain = all(_last_name(one) in _PLAIN_DECORATORS for one in statement.decorator_list)
        return is_plain and all(_last_name(one) in _PLAIN_BASES for one in bases)
    return False


def _bound(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return {alias.asname or alias.name.partition(".")[0] for alias in statement.names}
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    return {one.id for one in ast.walk(statement) if isinstance(one, ast.Name) and _is_stored(one)}


def _words(statement: ast.stmt) -> set[str]:
    """What a statement may refer to: names, attributes, and names in quotes."""
    found = set()
    for node in ast.walk(statement):
        if isinstance(node, ast.Name) and not _is_stored(node):
            found.add(node.id)
        elif isinstance(node, ast.AugAssign):
            found.add(_last_name(node.target))
        elif isinstance(node, ast.Attribute):
            found.add(node.attr)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.add(node.value)
    return found


def _is_stored(node: ast.Name | ast.Attribute | ast.Subscript) -> bool:
    return isinstance(node.ctx, ast.Store)


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node.func if isinstance(node, ast.Call) else node).rpartition(".")[2]
