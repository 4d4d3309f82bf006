"""Let a training run out of memory after some steps, and do what its error says."""

from __future__ import annotations

import re

import pytest
import torch
import yaml

from nextscale.infra.errors import UserError
from nextscale.infra.reporter import SilentReporter

AFTER = 3
"""Steps, of which the first two are in a checkpoint."""


class Steps(SilentReporter):
    def __init__(self):
        self.done = []

    def figures(self, step, values):
        self.done.append(step)


def advised(fix):
    """The setting that an error's fix names, and its value."""
    return re.match(r"Set `([\w.]+): ", fix)[1], yaml.safe_load(re.search(r": (\w+)`", fix)[1])


def run_out_and_resume(train):
    """Call `train(report)`, then `train(report, key=value)` as advised; return the setting and its value."""
    first, second = Steps(), Steps()

    def allocate_too_much(*_):
        if len(first.done) == AFTER and torch.is_grad_enabled():  # sampling halves its batches by itself
            torch.empty(2**60, dtype=torch.uint8)

    with (
        torch.nn.modules.module.register_module_forward_pre_hook(allocate_too_much),
        pytest.raises(
            UserError, match=f"^training: the machine ran out of memory after step {AFTER}"
        ) as found,
    ):
        train(first)
    setting, value = advised(found.value.fix)
    train(second, **{setting.rpartition(".")[2]: value})
    assert second.done[0] == AFTER
    return setting, value
