"""Define the errors that a user can act on. Each says what went wrong, where, and how to fix it."""

from __future__ import annotations

from nextscale.infra.system.url_secrets import remove_url_secrets


class UserError(Exception):
    """An error that the user can fix, such as a wrong setting or a missing file.

    It is printed as one line, `where: what. fix.`, without a traceback unless `--debug` is given.
    """

    def __init__(self, what: str, where: str = "", fix: str = "") -> None:
        # Passing plain arguments keeps the error picklable, so it travels between Ray workers unchanged.
        super().__init__(what, where, fix)
        self.what = what
        """The description of the problem."""
        self.where = where
        """The location of the problem, such as a file and line, a recipe key or an option. It may be empty.
        """
        self.fix = fix
        """The advice on how to fix the problem. It may be empty."""

    def __str__(self) -> str:
        place = f"{self.where}: " if self.where else ""
        fix = f". {self.fix}" if self.fix else ""
        return remove_url_secrets(f"{place}{self.what}{fix}").replace("\n", " ")


class StoppedError(UserError):
    """A job ended early because somebody asked it to stop. It is reported as stopped, not as failed."""


class AccessDeniedError(UserError):
    """The user lacks the permission or the credentials for a file or a bucket."""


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
    # Dagster has its own exception class. Compare its name, because importing Dagster is slow.
    return any(
        isinstance(one, KeyboardInterrupt) or type(one).__name__ == "DagsterExecutionInterruptedError"
        for one in chain
    )


def one_line(error: BaseException) -> str:
    """Return an error's message on one line, without the secrets of URLs, truncated to 200 characters."""
    return " ".join(remove_url_secrets(str(error)).split())[:200]
