"""A network is timed once on a machine, and again if the work or the machine differs."""

from dataclasses import replace

from torch import nn, ones

from nextscale.jobs.plan.estimate import networks


def test_a_time_is_measured_once_for_each_network_and_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(networks, "TIMED_SECONDS", 0.001)
    builds = []

    def build():
        builds.append(layer := nn.Linear(4, 4))
        return layer, lambda: layer(ones(4)).sum()

    first = networks.Pass(32, 20, build)
    assert first.core_seconds == replace(first).core_seconds > 0
    assert len(builds) == 1
    assert all(replace(first, **one).core_seconds > 0 for one in ({"flops": 64}, {"in_bf16": True}))
    monkeypatch.setattr(networks, "describe_hardware", lambda: "another processor")
    assert (replace(first).core_seconds > 0, len(builds)) == (True, 4)
    for path in (tmp_path / "nextscale/timings").iterdir():
        path.write_text("damaged")
    assert replace(first).core_seconds == replace(first).core_seconds > 0
    assert len(builds) == 5
