"""Report a model that cannot be used as one line that names its setting."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from nextscale.infra.errors import UserError
from nextscale.model.hub import PIN, UnavailableError


@contextmanager
def blaming(setting: str, fix: str) -> Iterator[None]:
    """Turn a loader's `ValueError` into a `UserError`. One about missing files brings its own fix."""
    try:
        yield
    except UnavailableError as error:
        raise UserError(error.what, setting, error.fix) from error
    except ValueError as error:
        raise UserError(re.sub(f"{PIN}[0-9a-f]{{40}}", "", str(error)), setting, fix) from error
