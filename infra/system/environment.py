"""Protect this process and its children from problems in the user's shell and current folder.

Libraries break on a `numpy.py` next to the user's images, an HTTP proxy, a very long TMPDIR, or a missing
home directory. The command line therefore calls `clean_environment` before it imports any library.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

LONGEST_TEMPORARY = 36
"""The maximum length of TMPDIR. Ray's socket paths add 68 characters to it, and are limited to 107."""


def clean_environment() -> None:
    """Adjust `sys.path` and the environment variables so that libraries work in any shell or container.

    Installed modules take precedence over files in the current folder, text is UTF-8, and local connections
    bypass any proxy. Libraries also get a usable TMPDIR, user name and home directory.
    """
    _leave_out_current_folder()
    # File names and captions are UTF-8, whatever the locale says.
    os.environ["PYTHONUTF8"] = "1"
    os.environ.pop("PYTHONIOENCODING", None)
    # With PYTHONWARNINGS=error, a worker would crash at the first deprecated call between libraries.
    os.environ.pop("PYTHONWARNINGS", None)
    # Connections between processes on this machine must not go through a proxy.
    given = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    spared = ",".join(filter(None, [given, "localhost,127.0.0.1,::1"]))
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = spared
    _ensure_temporary_folders()
    _ensure_user_name()
    _ensure_usable_home()


def _leave_out_current_folder() -> None:
    """Stop files in the current folder from shadowing installed modules, here and in child processes.

    `python -m` adds the current folder to `sys.path`. So does PYTHONPATH=$PYTHONPATH:/mine if PYTHONPATH was
    unset.
    """
    os.environ["PYTHONSAFEPATH"] = "1"
    try:
        here = os.getcwd()
    except OSError:  # The current folder was removed.
        here = ""
    parts = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    kept = [os.path.join(here, part) for part in parts if os.path.normpath(part) != "."]
    os.environ["PYTHONPATH"] = os.pathsep.join(kept)
    if here not in kept:
        # Move the folder to the end instead of removing it, because packages may be installed in it.
        sys.path.sort(key=lambda folder: folder in ("", here))


def _ensure_temporary_folders() -> None:
    """Set TMPDIR, and RAY_TMPDIR if necessary, to folders that Ray can use.

    A TMPDIR that is too long, or contains spaces or non-ASCII characters, is replaced by a short symlink. Ray
    keeps the sessions of all users in one folder below TMPDIR. If this user cannot write there, RAY_TMPDIR is
    set to a private folder.
    """
    import atexit
    import shutil
    import tempfile

    try:
        folder = tempfile.gettempdir()
    # Every candidate folder is full or read-only, but `clean` and `status` must still work.
    except FileNotFoundError:
        folder = tempfile.tempdir = "/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp"
    if len(folder) > LONGEST_TEMPORARY or not folder.isascii() or " " in folder:
        with suppress(OSError):  # /tmp may be full, and only Ray needs the short name.
            place = tempfile.mkdtemp(prefix="nextscale-", dir="/tmp")
            atexit.register(shutil.rmtree, place)
            link = os.path.join(place, "tmp")
            os.symlink(folder, link)
            folder = tempfile.tempdir = link
    os.environ["TMPDIR"] = folder
    shared = os.path.join(folder, "ray")
    if "RAY_TMPDIR" not in os.environ and os.path.exists(shared) and not os.access(shared, os.W_OK | os.X_OK):
        with suppress(OSError):
            os.environ["RAY_TMPDIR"] = place = tempfile.mkdtemp(prefix="nextscale-", dir="/tmp")
            atexit.register(shutil.rmtree, place, ignore_errors=True)


def _ensure_user_name() -> None:
    """Set USER if this UID has no user name, as in many containers. Libraries name their caches after it."""
    import getpass

    try:
        getpass.getuser()
    except KeyError, OSError:
        os.environ["USER"] = f"user{os.getuid()}"


def _ensure_usable_home() -> None:
    """Give libraries a place for their caches and tokens if the user's home directory is not writable.

    If there is no home directory, HOME is set to a private temporary folder. If it is only read-only, Ray
    gets its authentication token from the environment instead of a file.
    """
    home = os.path.expanduser("~")
    if os.access(home, os.W_OK):
        return
    if home == "/" or not os.path.isdir(home):
        os.environ["HOME"] = _make_private_folder()
    elif not os.path.exists(os.path.join(home, ".ray", "auth_token")):
        # Ray would try to write a token file. Keep HOME, because it may hold credentials and models.
        import secrets

        os.environ.setdefault("RAY_AUTH_TOKEN", secrets.token_hex())


def _make_private_folder() -> str:
    """Create and return a temporary folder that only this user can write to.

    The path is the same in every run, so that downloads cached there are reused.
    """
    import tempfile

    folder = os.path.join(tempfile.gettempdir(), f"nextscale-{os.getuid()}")
    try:
        os.mkdir(folder, mode=0o700)
    except FileExistsError:
        if os.path.islink(folder) or os.lstat(folder).st_uid != os.getuid():
            # The folder belongs to another user, who could put code there.
            return tempfile.mkdtemp(prefix="nextscale-")
    return folder
