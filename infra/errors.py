"""Errors a user can act on: what went wrong, where, and how to fix it."""

from __future__ import annotations


class UserError(Exception):
    """A failure the user can fix.

    Printed as one line, `where: what. fix.`, without a traceback unless `--debug` is given.
    """

    def __init__(self, what: str, where: str = "", fix: str = "") -> None:
        # Plain arguments keep it picklable, so it passes between Ray workers unchanged.
        super().__init__(what, where, fix)
        self.what = what
        """What went wrong."""
        self.where = where
        """The file and line, key or option that it concerns; may be empty."""
        self.fix = fix
        """What to do about it; may be empty."""

    def __str__(self) -> str:
        place = f"{self.where}: " if self.where else ""
        fix = f". {self.fix}" if self.fix else ""
        return f"{place}{self.what}{fix}".replace("\n", " ")


class StoppedError(UserError):
    """A job has ended early because somebody asked it to. It is reported as stopped, and not as failed."""


def is_interrupt(error: BaseException) -> bool:
    """Return whether Ctrl-C caused an error.

    Ctrl-C can arrive in code that wraps every exception, such as the import of a C extension or the creation
    of a class, so the causes of the error count too. A `UserError` keeps its own message.
    """
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in chain and not isinstance(cause, UserError):
        chain.append(cause)
        cause = cause.__cause__ or cause.__context__
    # Dagster has an exception of its own, which cannot be imported cheaply.
    return any(
        isinstance(one, KeyboardInterrupt) or type(one).__name__ == "DagsterExecutionInterruptedError"
        for one in chain
    )


def one_line(error: BaseException) -> str:
    """An error's message on one line, shortened if it is long."""
    return " ".join(str(error).split())[:200]
