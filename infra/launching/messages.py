"""Carry the reports of a job on a cluster to its launcher, as Dagster Pipes messages in the job's log.

Each message is a JSON object on its own line, among whatever else the job prints. The launcher reads the
messages from the log and forwards them to its own reporter. Any other Dagster Pipes reader can read them too.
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

from nextscale.infra.errors import StoppedError, UserError
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.url_secrets import remove_url_secrets

_KINDS = {"progress", "figures", "picture", "log", "error"}
_ERROR_TYPES = {"stopped": StoppedError, "disk_full": DiskFullError}
"""The classes that an error keeps on its way to the launcher, by their flags in its message."""


class MessageReporter:
    """A `Reporter` that writes each report to a text stream, as one Dagster Pipes message per line."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._channel = PipesStreamMessageWriterChannel(stream)

    def progress(self, done: int, total: int, unit: str) -> None:
        """Write a message that says that `done` of `total` items are finished."""
        self._send("progress", done=done, total=total, unit=unit)

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Write a message with the metrics of a training step."""
        self._send("figures", step=step, values=values)

    def picture(self, name: str, uri: str) -> None:
        """Write a message with the name and URI of a preview image."""
        self._send("picture", name=name, uri=uri)

    def log(self, message: str) -> None:
        """Write a message with one line of log text."""
        self._send("log", message=remove_url_secrets(message))

    def error(self, error: UserError) -> None:
        """Write a message with a `UserError`, which the launcher raises again when it reads the message."""
        flags = {flag: True for flag, kind in _ERROR_TYPES.items() if isinstance(error, kind)}
        what, where, fix = map(remove_url_secrets, (error.what, error.where, error.fix))
        self._send("error", what=what, where=where, fix=fix, **flags)

    def _send(self, kind: str, **content: Any) -> None:
        message = {
            PIPES_PROTOCOL_VERSION_FIELD: PIPES_PROTOCOL_VERSION,
            "method": "report_custom_message",
            "params": {"payload": {"kind": kind, **content}},
        }
        self._channel.write_message(PipesMessage(**message))  # type: ignore[typeddict-item]
        self._stream.flush()


def deliver(line: str, report: Reporter) -> bool:
    """Parse one line of a job's log and, if it is a message, call the matching method of `report`.

    Returns:
        Whether the line was a message. Other lines are the job's ordinary output.

    Raises:
        UserError: the message reports an error.
    """
    if PIPES_PROTOCOL_VERSION_FIELD not in line:
        return False
    try:
        payload = json.loads(line)["params"]["payload"]
    except ValueError, KeyError, TypeError:
        return False
    if not isinstance(payload, dict) or payload.get("kind") not in _KINDS:
        return False
    kind = payload.pop("kind")
    if kind == "error":
        error_type = next((kind for flag, kind in _ERROR_TYPES.items() if payload.get(flag)), UserError)
        raise error_type(payload["what"], payload["where"], payload["fix"])
    getattr(report, kind)(**payload)
    return True
