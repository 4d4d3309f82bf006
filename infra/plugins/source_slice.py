"""Cut a module's source code down to the part that a given name depends on.

A plug-in's checksum covers only this part, so adding a function to a file does not invalidate the outputs of
the other plug-ins in it. When in doubt, a statement is kept. Only plain definitions that no used code refers
to are dropped.

Hashing whole files would be simpler, but any change to the hashed text would change the fingerprints of
stored outputs. `inspect.getsource` would have to run the user's code, and would miss the helpers that a
function calls. Only the public `ast` module is used.
"""

from __future__ import annotations

import ast
import warnings
from functools import lru_cache

_BY_NAME = frozenset({"globals", "locals", "vars", "eval", "exec", "modules"})
_BY_ATTRIBUTE = frozenset({"modules", "__globals__", "__dict__"})
"""The attribute names, such as `__dict__`, through which Python code can look up definitions dynamically.

An attribute that is called does not count, so that `modules()` of a torch model is not mistaken for
`sys.modules`.
"""

_MODULE_INTROSPECTION = frozenset({"getattr", "getmembers", "vars", "__dict__"})
"""The names, such as `getattr`, with which code can look up an imported module's definitions dynamically."""

_PLAIN_DECORATORS = frozenset({"cache", "lru_cache", "dataclass", "no_grad", "inference_mode"})
"""The decorators known to have no side effects. Any other decorator may register what it decorates."""

_PLAIN_BASES = frozenset({"object", "Module", "NamedTuple", "Exception"})


def parse_module(text: str) -> ast.Module | None:
    """Parse Python source code, or return None if it is invalid. Loading the plug-in reports the error."""
    with warnings.catch_warnings(action="ignore"):
        try:
            return ast.parse(text)
        except SyntaxError, ValueError, RecursionError:
            return None


@lru_cache(maxsize=64)
def slice_module(text: str, names: frozenset[str]) -> str:
    """Return a module's source code without the definitions that `names` do not depend on.

    The comments above a removed definition are removed too.
    """
    tree = parse_module(text)
    if tree is None or names & _MODULE_INTROSPECTION:
        return text
    statements = tree.body
    named = {word for statement in statements for word in _referenced_names(statement)} | names
    kept = {one for one in statements if not _only_defines(one, named)}
    while True:
        needed = {word for statement in kept for word in _referenced_names(statement)} | names
        more = {one for one in statements if one not in kept and _defined_names(one) & needed}
        if not more:
            break
        kept |= more
    if any(map(_looks_up_names, kept)) or any("__getattr__" in _defined_names(one) for one in statements):
        return text
    return _text_of(text, statements, kept)


def list_referenced_names(text: str) -> frozenset[str]:
    """Return all names that the given source code might use from a module that it imports."""
    tree = parse_module(text) or ast.Module([], [])
    return frozenset(
        _referenced_names(tree) | {one.name for one in ast.walk(tree) if isinstance(one, ast.alias)}
    )


def _looks_up_names(statement: ast.stmt) -> bool:
    nodes = list(ast.walk(statement))
    called = {one.func for one in nodes if isinstance(one, ast.Call)}
    return any(isinstance(one, ast.Name) and one.id in _BY_NAME for one in nodes) or any(
        isinstance(one, ast.Attribute) and one.attr in _BY_ATTRIBUTE and one not in called for one in nodes
    )


def _text_of(text: str, statements: list[ast.stmt], kept: set[ast.stmt]) -> str:
    lines, found, done = text.split("\n"), [], 0
    for statement in statements:
        end = statement.end_lineno or statement.lineno
        if statement in kept:
            # Do not simply start at `done`, because a dropped statement may share this one's first line.
            own = lines[min(done, statement.lineno - 1) : end]
            found.append("\n".join(own).strip("\n"))
        done = end
    return "\n".join([*found, *filter(str.strip, lines[done:])])


def _only_defines(statement: ast.stmt, named: set[str]) -> bool:
    """Return whether a statement only defines names, without side effects, so it can be dropped if unused.

    `named` holds all names that the module refers to.
    """
    if isinstance(statement, ast.Import | ast.ImportFrom):
        # An import of an unused name exists for its side effect, or is an `import *`.
        return _defined_names(statement) <= named
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        return _is_member(statement) and not any(isinstance(one, ast.Call) for one in ast.walk(statement))
    if isinstance(statement, ast.ClassDef) and (
        statement.keywords or not all(map(_is_member, statement.body))
    ):
        return False  # A metaclass may register the class, and its body runs on import.
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        bases = getattr(statement, "bases", [])
        is_plain = all(_last_name(one) in _PLAIN_DECORATORS for one in statement.decorator_list)
        return is_plain and all(_last_name(one) in _PLAIN_BASES for one in bases)
    return False


def _is_member(statement: ast.stmt) -> bool:
    """Return whether a statement is a method, a docstring, `pass`, or an assignment to plain names only."""
    if isinstance(statement, ast.Assign | ast.AnnAssign):
        nodes = ast.walk(statement)
        return not any(isinstance(one, ast.Attribute | ast.Subscript) and _is_stored(one) for one in nodes)
    if isinstance(statement, ast.Expr):
        return isinstance(statement.value, ast.Constant)
    return isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.Pass)


def _defined_names(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.Import | ast.ImportFrom):
        return {alias.asname or alias.name.partition(".")[0] for alias in statement.names}
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    return {one.id for one in ast.walk(statement) if isinstance(one, ast.Name) and _is_stored(one)}


def _referenced_names(statement: ast.AST) -> set[str]:
    """Return all names that a statement may refer to: variables, attribute names and string literals."""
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
