"""Find the places where our source uses a private name of the standard library or of a dependency.

A name is private if it starts with one underscore. The search is by syntax, so an attribute of an object
counts as foreign if no file of ours defines a name like it.
"""

import ast
from collections.abc import Iterator, Mapping

_DOCUMENTED = {
    "_asdict",
    "_replace",
    "_fields",
    "_make",
    "_repr_html_",
    "_repr_png_",
    "_repr_pretty_",
    "_exit",
}
"""Public names with an underscore: those of named tuples and IPython, and `os._exit`."""
_ERRORS = {"error", "failure", "died", "cause"}
_OTHER_MATCHED = (
    ast.keyword,
    ast.Compare,
    ast.Subscript,
    ast.FunctionDef,
    ast.AsyncFunctionDef,
    ast.ClassDef,
    ast.Import,
    ast.ImportFrom,
)


def find_uses(sources: Mapping[str, str]) -> set[tuple[str, str]]:
    """Return the path and the name of each use of a foreign internal, given each file's text by its path.

    Uses are imports, attributes, keyword arguments, assignments to a foreign module, calls of `patch`,
    searches in an error's message, and private methods of a foreign class's subclass that we never call.
    """
    trees = {
        path: [one for one in ast.walk(ast.parse(text)) if _may_matter(one)] for path, text in sources.items()
    }
    nodes = [node for tree in trees.values() for node in tree]
    defined = {name for node in nodes for name in _find_definitions(node)}
    used = {node.attr for node in nodes if isinstance(node, ast.Attribute) and not _is_on_super(node)}
    used |= {node.id for node in nodes if isinstance(node, ast.Name)}
    return {(path, name) for path, tree in trees.items() for name in _find_in_file(tree, defined, used)}


def _may_matter(node: ast.AST) -> bool:
    """Return whether any pattern below could match a node. Trying them on every node takes seconds."""
    if isinstance(node, ast.Name):
        return _is_private(node.id)
    if isinstance(node, ast.Attribute):
        return _is_private(node.attr) or not isinstance(node.ctx, ast.Load)
    if isinstance(node, ast.Call):
        return any(isinstance(one, ast.Constant) for one in node.args)
    return isinstance(node, _OTHER_MATCHED)


def _find_in_file(nodes: list[ast.AST], defined: set[str], used: set[str]) -> Iterator[str]:
    imports = [pair for node in nodes for pair in _find_foreign_imports(node)]
    foreign = {local for local, _ in imports}
    yield from (name for _, name in imports if any(map(_is_private, name.split("."))))
    for node in nodes:
        if name := _find_private_name(node, foreign, defined) or _find_patch(node, foreign):
            yield name
        match node:
            case ast.Compare(left, [ast.In() | ast.NotIn()], [ast.Call(ast.Name("str"), [error])]):
                if _find_root(error) in _ERRORS:
                    yield left.value if isinstance(left, ast.Constant) else ast.unparse(left)
            case ast.ClassDef(bases=bases, body=body) if foreign & set(map(_find_root, bases)):
                methods = (one for one in body if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef))
                # A decorator, such as that of a validator, registers a method whatever its name is.
                plain = (one.name for one in methods if not any(map(_is_registration, one.decorator_list)))
                yield from (name for name in plain if _is_private(name) and name not in used)


def _find_private_name(node: ast.AST, foreign: set[str], defined: set[str]) -> str | None:
    match node:
        case ast.Attribute(attr=name) if _is_private(name) and _find_root(node) in foreign:
            return name
        case (
            ast.Attribute(attr=name)
            | ast.keyword(arg=str(name))
            | ast.Call(ast.Name("getattr" | "setattr" | "hasattr"), [_, ast.Constant(str(name)), *_])
        ) if _is_private(name) and name not in defined:
            return name
    return None


def _find_patch(node: ast.AST, foreign: set[str]) -> str | None:
    match node:
        case ast.Attribute(ctx=ast.Store() | ast.Del()) if _find_root(node) in foreign:
            return ast.unparse(node)
        case ast.Call(ast.Name("patch"), [ast.Constant(str(name)), *_]) | ast.Call(
            ast.Attribute(ast.Name("patch"), "object"), [_, ast.Constant(str(name)), *_]
        ):
            return name
        case ast.Call(ast.Name("setattr"), [module, ast.Constant(str(name)), _]) | ast.Subscript(
            ast.Call(ast.Name("vars"), [module]), ast.Constant(str(name)), ast.Store()
        ) if _find_root(module.func if isinstance(module, ast.Call) else module) in foreign:
            return name
    return None


def _find_foreign_imports(node: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield the local name and the full name of everything that a statement imports from elsewhere."""
    if isinstance(node, ast.Import | ast.ImportFrom):
        prefix = f"{'.' * node.level}{node.module or ''}." if isinstance(node, ast.ImportFrom) else ""
        for one in node.names:
            if not (prefix + one.name).startswith(("nextscale", "_nextscale", ".")):
                yield one.asname or one.name.partition(".")[0], prefix + one.name


def _find_definitions(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            yield name
        case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
            yield name
        case ast.Call(func=ast.Attribute(attr="register_buffer"), args=[ast.Constant(str(name)), *_]):
            yield name


def _find_root(node: ast.expr) -> str | None:
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else None


def _is_on_super(node: ast.Attribute) -> bool:
    return isinstance(node.value, ast.Call) and _find_root(node.value.func) == "super"


def _is_registration(decorator: ast.expr) -> bool:
    return _find_root(decorator) not in ("classmethod", "staticmethod", "property")


def _is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__") and name not in _DOCUMENTED
