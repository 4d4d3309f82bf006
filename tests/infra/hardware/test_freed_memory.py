"""A job that runs in the launcher's process leaves no large network behind."""

import gc
import sys
import weakref
from types import SimpleNamespace

import pytest
import torch

from nextscale.infra.launching.launch import InProcessLauncher


@pytest.mark.parametrize(("mebibytes", "is_collected"), [(400, True), (1, False)])
def test_only_a_large_network_in_a_reference_cycle_causes_a_collection(monkeypatch, mebibytes, is_collected):
    def job(spec, report):
        network = torch.nn.ParameterList([torch.ones(mebibytes * 2**18)])
        network.register_forward_hook(lambda *_: network.zero_grad())
        return weakref.ref(network)

    monkeypatch.setitem(sys.modules, "nextscale.jobs.leaking", SimpleNamespace(run=job))
    gc.disable()  # A chance collection must not do the launcher's work.
    try:
        reference = InProcessLauncher().run("nextscale.jobs.leaking:run", SimpleNamespace(output=""), None)
        assert (reference() is None) == is_collected
    finally:
        gc.enable()
