"""Make a call that hangs time out quickly, while healthy calls keep a generous time limit.

`ManualClock` lets a test decide how much time passes for code that follows the clock.
"""

import asyncio
import time
from types import SimpleNamespace

from nextscale.infra.plugins import host

REPORT_HANG = "open(os.environ['TESTS_HANGS'], 'a').write('.')"
"""An expression with a true value, which a plug-in evaluates just before it hangs, on the same line."""


def skip_time_when_plugins_hang(monkeypatch, folder):
    """Advance the clock of the plug-in host by an hour whenever a plug-in evaluates `REPORT_HANG`."""
    (hangs := folder / "hangs").touch()
    monkeypatch.setenv("TESTS_HANGS", str(hangs))
    skipped = 0

    def monotonic():
        nonlocal skipped
        # A hang counts only from the next reading on. The host computes its deadline after it has sent the
        # request, and the plug-in may hang before that.
        now, skipped = time.monotonic() + skipped, 3600 * hangs.stat().st_size
        return now

    monkeypatch.setattr(host, "time", SimpleNamespace(monotonic=monotonic, sleep=time.sleep))


class ManualClock:
    """Replaces `time.monotonic` for one module. Time passes only when the test adds to `now`."""

    def __init__(self, monkeypatch, module):
        self.now = 0.0
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now))


def replace_in_asyncio(monkeypatch, module, **replacements):
    """Replace names of `asyncio` for one module only."""
    monkeypatch.setattr(module, "asyncio", SimpleNamespace(**vars(asyncio) | replacements))


class RequestTimeouts:
    """Records the calls of `asyncio.timeout` in a client's module, so that a test server can shorten one.

    Attributes:
        seconds: the time limits that the client has asked for.
    """

    def __init__(self, monkeypatch, module):
        self.seconds = []
        replace_in_asyncio(monkeypatch, module, timeout=self._start)

    def _start(self, seconds):
        self.seconds.append(seconds)
        self._loop, self._latest = asyncio.get_running_loop(), asyncio.timeout(seconds)
        return self._latest

    def shorten_latest(self):
        """Let the latest request time out soon, but leave the server a moment to begin a slow response."""
        self._loop.call_soon_threadsafe(self._latest.reschedule, self._loop.time() + 0.3)
