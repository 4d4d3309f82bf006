"""Saving the recipe does not wait for Dagster's reload, but Dagster's users do."""

import asyncio
import threading
from contextlib import closing

import pytest

from nextscale.pipelines.pages.dagster_reloads import Reloads


def test_only_the_users_of_dagster_wait_for_a_reload():
    may_end, events = threading.Event(), []
    with closing(Reloads(lambda: events.append(may_end.wait(60) and "reloaded"))) as reloads:
        reloads.request()
        switched = reloads.run_afterwards(lambda: events.append("switched"))
        with pytest.raises(TimeoutError):  # This visitor gives up, which must not affect the others.
            asyncio.run(asyncio.wait_for(reloads.wait(), 0.05))
        may_end.set()
        asyncio.run(asyncio.wait_for(reloads.wait(), 60))
    assert switched.done()
    assert events == ["reloaded", "switched"]


def test_a_failed_reload_is_logged_and_blocks_nobody(caplog):
    with closing(Reloads(lambda: 1 / 0)) as reloads:
        reloads.request()
        asyncio.run(asyncio.wait_for(reloads.wait(), 60))
    assert "ZeroDivisionError" in caplog.text
