"""Protect this process, and those it starts, from problems in the user's shell and current folder.

A `numpy.py` next to the user's pictures, a proxy, a TMPDIR of a hundred characters, no home directory: each
of these breaks libraries. The command line cleans up before it imports any.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

LONGEST_TEMPORARY = 36
"""Maximum length of TMPDIR: Ray's socket paths add 68 characters to it, and end at 107."""


def clean_environment() -> None:
    """Import modules from where they are installed; give libraries a working home, user and TMPDIR."""
    _leave_out_current_folder()
    # Names and captions are UTF-8, whatever the locale says.
    os.environ["PYTHONUTF8"] = "1"
    os.environ.pop("PYTHONIOENCODING", None)
    # `error` would end a worker at the first deprecated call from one library to another.
    os.environ.pop("PYTHONWARNINGS", None)
    # No proxy between the processes of this machine.
    given = os.environ.get("no_proxy") or os.environ.get("NO_PROXY")
    spared = ",".join(filter(None, [given, "localhost,127.0.0.1,::1"]))
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = spared
    _find_temporary_folders()
    _name_user()
    _find_home()


def _leave_out_current_folder() -> None:
    """`python -m` adds it to the path, and so does PYTHONPATH=$PYTHONPATH:/mine if PYTHONPATH was unset."""
    os.environ["PYTHONSAFEPATH"] = "1"
    try:
        here = os.getcwd()
    except OSError:  # it was removed
        here = ""
    parts = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    kept = [os.path.join(here, part) for part in parts if os.path.normpath(part) != "."]
    os.environ["PYTHONPATH"] = os.pathsep.join(kept)
    if here not in kept:
        # Moved to the end rather than removed: packages may be installed in it.
        sys.path.sort(key=lambda folder: folder in ("", here))


def _find_temporary_folders() -> None:
    """Give a short name to a TMPDIR that is long or oddly named, and replace one that cannot be used.

    Ray keeps all users' sessions in one folder below it; if its owner gives us no access, use our own.
    """
    import atexit
    import shutil
    import tempfile

    try:
        folder = tempfile.gettempdir()
    except FileNotFoundError:  # every candidate is full or read-only, but `clean` and `status` must work
        folder = tempfile.tempdir = "/dev/shm" if os.access("/dev/shm", os.W_OK) else "/tmp"
    if len(folder) > LONGEST_TEMPORARY or not folder.isascii() or " " in folder:
        with suppress(OSError):  # /tmp may be full; only Ray needs the short name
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


def _name_user() -> None:
    """Containers may run as a UID without a user name, but libraries name their caches after the user."""
    import getpass

    try:
        getpass.getuser()
    except (KeyError, OSError):
        os.environ["USER"] = f"user{os.getuid()}"


def _find_home() -> None:
    """Libraries keep caches and tokens in the user's home; if there is none, give them our own folder."""
    home = os.path.expanduser("~")
    if os.access(home, os.W_OK):
        return
    if home == "/" or not os.path.isdir(home):
        os.environ["HOME"] = _own_folder()
    elif not os.path.exists(os.path.join(home, ".ray", "auth_token")):
        # Ray would write one. Keep the home, because it may contain credentials and models to read.
        import secrets

        os.environ.setdefault("RAY_AUTH_TOKEN", secrets.token_hex())


def _own_folder() -> str:
    """A folder that only this user can write to. It is always the same, because downloads are kept in it."""
    import tempfile

    folder = os.path.join(tempfile.gettempdir(), f"nextscale-{os.getuid()}")
    try:
        os.mkdir(folder, mode=0o700)
    except FileExistsError:
        if os.path.islink(folder) or os.lstat(folder).st_uid != os.getuid():
            return tempfile.mkdtemp(prefix="nextscale-")  # someone else's: they could put code there
    return folder
