"""Report an unusable model as a one-line error that names the responsible recipe setting."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from nextscale.infra.errors import UserError
from nextscale.model.hub import PIN, UnavailableError


@contextmanager
def blame_setting(setting: str, fix: str) -> Iterator[None]:
    """Convert a `ValueError` in the block into a `UserError` that names `setting` and suggests `fix`.

    An `UnavailableError`, which reports missing files, keeps its own suggested fix.
    """
    try:
        yield
    except UnavailableError as error:
        raise UserError(error.what, setting, error.fix) from error
    except ValueError as error:
        raise UserError(re.sub(f"{PIN}[0-9a-f]{{40}}", "", str(error)), setting, fix) from error
