"""A pytest plugin that captures only the root logger's records, unless a test uses `caplog`.

Six times for each test, pytest searches all loggers for any that do not propagate. The libraries
create thousands of loggers, so the search takes longer than many tests. Their own handlers write to stderr,
which pytest still shows if a test fails.
"""

import logging

import pytest
from _pytest.logging import catching_logs


def attach_to_root(self):
    logging.root.addHandler(self.handler)
    self.attached_loggers.append(logging.root)
    return self.handler


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    with pytest.MonkeyPatch.context() as patch:
        if "caplog" not in item.fixturenames and item.config.option.log_level is None:
            patch.setattr(catching_logs, "__enter__", attach_to_root)
        return (yield)
