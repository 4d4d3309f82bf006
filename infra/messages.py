"""Messages that a job on a cluster writes to its log, in Dagster Pipes' format.

One JSON object per line, among whatever else the job prints. The launcher reads them from the job's
log and passes them on to its own reporter; any other Dagster Pipes reader can read them too.
"""

from __future__ import annotations

import json
from typing import Any, TextIO

from dagster_pipes import (
    PIPES_PROTOCOL_VERSION,
    PIPES_PROTOCOL_VERSION_FIELD,
    PipesMessage,
    PipesStreamMessageWriterChannel,
)

from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter

_KINDS = {"progress", "figures", "picture", "log", "error", "stopped"}


class MessageReporter:
    """A Reporter that writes everything it receives to a stream, as messages."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._channel = PipesStreamMessageWriterChannel(stream)

    def progress(self, done: int, total: int, unit: str) -> None:
        """Send progress."""
        self._send("progress", done=done, total=total, unit=unit)

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Send live measurements."""
        self._send("figures", step=step, values=values)

    def picture(self, name: str, uri: str) -> None:
        """Send the location of a picture."""
        self._send("picture", name=name, uri=uri)

    def log(self, message: str) -> None:
        """Send a line of text."""
        self._send("log", message=message)

    def error(self, error: UserError) -> None:
        """Send an error that the user has to fix; the receiver raises it."""
        self._send("error", what=error.what, where=error.where, fix=error.fix)

    def stopped(self) -> None:
        """Report that the job has stopped on request; the receiver raises KeyboardInterrupt."""
        self._send("stopped")

    def _send(self, kind: str, **content: Any) -> None:
        message = {
            PIPES_PROTOCOL_VERSION_FIELD: PIPES_PROTOCOL_VERSION,
            "method": "report_custom_message",
            "params": {"payload": {"kind": kind, **content}},
        }
        self._channel.write_message(PipesMessage(**message))  # type: ignore[typeddict-item]
        self._stream.flush()


def deliver(line: str, report: Reporter) -> bool:
    """Pass one line of a log on to a reporter.

    Returns:
        Whether the line was a message; other lines are the job's own output.

    Raises:
        UserError: the message is an error.
        KeyboardInterrupt: the job has stopped on request.
    """
    if PIPES_PROTOCOL_VERSION_FIELD not in line:
        return False
    try:
        payload = json.loads(line)["params"]["payload"]
    except (ValueError, KeyError, TypeError):
        return False
    if not isinstance(payload, dict) or payload.get("kind") not in _KINDS:
        return False
    kind = payload.pop("kind")
    if kind == "error":
        raise UserError(payload["what"], payload["where"], payload["fix"])
    if kind == "stopped":
        raise KeyboardInterrupt
    getattr(report, kind)(**payload)
    return True
