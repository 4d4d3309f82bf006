"""Find the machine's Python interpreters, and decide which of them can run nextscale."""

import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Iterator, NamedTuple

from bootstrap.commands import SetupError, capture

SUPPORTED_VERSION = "3.14"
"""The only supported Python. Ray and onnxruntime have no builds for a later one."""
_VERSION = re.compile(r"\d+\.\d+(\.\d+)?")

# Any Python can run this, even Python 2. pyenv leaves out the listed modules if their libraries are missing.
_DESCRIBE = """
import json, os, platform, sys, sysconfig
flaws = []
if platform.python_implementation() != "CPython": flaws.append("is not CPython")
if sysconfig.get_config_var("Py_GIL_DISABLED"): flaws.append("is a free-threaded build")
if sys.platform == "darwin" and platform.machine() != "arm64": flaws.append("is built for Intel Macs")
for name in ("bz2", "ctypes", "lzma", "sqlite3", "ssl", "zlib"):
    try: __import__(name)
    except ImportError: flaws.append("lacks the module " + name)
base = getattr(sys, "base_prefix", sys.prefix)
print(json.dumps({
    "executable": sys.executable if base == sys.prefix else os.path.realpath(sys.executable),
    "version": "%d.%d.%d" % sys.version_info[:3],
    "prefix": os.path.realpath(sys.prefix),
    "base_prefix": os.path.realpath(base),
    "site_packages": sysconfig.get_path("purelib"),
    "flaws": flaws,
}))
"""


class Python(NamedTuple):
    """An interpreter's description of itself. `executable` is outside any virtual environment."""

    executable: str
    version: str
    prefix: str
    base_prefix: str
    site_packages: str
    flaws: "list[str]"


def describe_python(program: str) -> "Python | None":
    """Run an interpreter and return its description, or None if it does not run."""
    done = capture([program, "-BEs", "-c", _DESCRIBE], timeout=60)
    try:
        return Python(**json.loads(done.stdout.splitlines()[-1]))
    except (IndexError, TypeError, ValueError):
        return None


def find_flaw(python: Python) -> "str | None":
    """Return why nextscale cannot use an interpreter, such as "is Python 3.9.18", or None if it can."""
    if not _is_supported(python.version):
        return f"is Python {python.version}"
    return python.flaws[0] if python.flaws else None


def check_request(request: str) -> "Python | None":
    """Return the interpreter that `PYTHON=` names, or None if it names a version, which uv must find.

    Raises:
        SetupError: If the interpreter does not run, or if it or the version is not supported.
    """
    if os.path.isdir(request):
        python = describe_python(os.path.join(request, "bin", "python3"))
    elif os.sep in request or shutil.which(request):
        python = describe_python(request)
    elif _VERSION.fullmatch(request) and not _is_supported(request):
        raise _refuse(request, "is not supported")
    else:
        return None
    return _accept(request, python)


def satisfies_request(python: Python, request: str) -> bool:
    """Return whether an environment's interpreter is the one that `PYTHON=` names.

    Any other kind of request that uv understands, such as a range, is taken as satisfied.
    """
    named = check_request(request)
    if named:
        return (named.base_prefix, named.version) == (python.base_prefix, python.version)
    return not _VERSION.fullmatch(request) or f"{python.version}.".startswith(f"{request}.")


def list_pythons(preferred: "list[str]") -> Iterator[Python]:
    """Yield the interpreters that run: the preferred ones, those on the PATH, and then pyenv's others."""
    names = ["python3", f"python{SUPPORTED_VERSION}", "python"]
    on_path = [shutil.which(name, path=folder) for name in names for folder in os.get_exec_path()]
    pyenv = Path(os.environ.get("PYENV_ROOT") or os.path.expanduser("~/.pyenv"))
    of_pyenv = sorted(map(str, pyenv.glob("versions/3.1*/bin/python3")), reverse=True)
    for program in filter(None, [*preferred, *on_path, *of_pyenv, sys.executable]):
        python = describe_python(program)
        if python:
            yield python


def choose_python(uv: str, request: str, preferred: "list[str]") -> Python:
    """Return the interpreter for a new environment. uv downloads one if the machine has none that suits."""
    if request:
        return check_request(request) or _accept(request, _get_python_from_uv(uv, request, {}))
    for python in list_pythons(preferred):
        if not find_flaw(python):
            return python
    # uv would otherwise return an interpreter that has just been rejected.
    fetched = _get_python_from_uv(uv, SUPPORTED_VERSION, {"UV_PYTHON_PREFERENCE": "only-managed"})
    if fetched and not find_flaw(fetched):
        return fetched
    first = next(list_pythons(preferred), None)
    found = f" ({first.executable} {find_flaw(first)})" if first else ""
    raise SetupError(
        f"nextscale needs Python {SUPPORTED_VERSION}, but this machine has none that suits{found}, and uv "
        "could not download one. Install one with your package manager or conda, and run "
        "`make setup PYTHON=its/path`."
    )


def _get_python_from_uv(uv: str, request: str, variables: "dict[str, str]") -> "Python | None":
    """Let uv find or download an interpreter. Unlike `uv python find`, `uv venv` does both."""
    with tempfile.TemporaryDirectory() as folder:
        capture([uv, "venv", "--no-project", "--python", request, folder], env={**os.environ, **variables})
        return describe_python(os.path.join(folder, "bin", "python"))


def _is_supported(version: str) -> bool:
    return ".".join(version.split(".")[:2]) == SUPPORTED_VERSION


def _accept(request: str, python: "Python | None") -> Python:
    if python is None:
        raise _refuse(request, "was not found, or does not run")
    flaw = find_flaw(python)
    if flaw:
        raise _refuse(request, flaw)
    return python


def _refuse(request: str, reason: str) -> SetupError:
    return SetupError(
        f"PYTHON={request} {reason}. Name a standard Python {SUPPORTED_VERSION}, or leave PYTHON unset."
    )
