"""What is said about GPUs and their network. The cards and RDMA devices are stand-ins."""

import resource
from types import SimpleNamespace

import pytest
import torch

from nextscale.infra.hardware import machines, nccl
from nextscale.infra.hardware.gpu_checks import describe_missing_bf16, describe_mixed_gpus, transport_report
from nextscale.infra.hardware.machines import Gpu, Machine
from nextscale.infra.hardware.nccl import Transport, nccl_transport
from nextscale.infra.launching.launch import InProcessLauncher

H100 = Gpu(name="NVIDIA H100", gib=79.1, capability=(9, 0))
T4 = Gpu(name="Tesla T4", gib=14.6, capability=(7, 5))
INFINIBAND = Transport(name="InfiniBand", detail="mlx5_0:1")


def machine(address, *gpus, transport=INFINIBAND):
    return Machine(address=address, gib=512, gpus=list(gpus), transport=transport)


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A machine with an active InfiniBand port, an active RoCE port and one without a cable."""
    ports = {"mlx5_0": ("4: ACTIVE", "InfiniBand"), "mlx5_1": ("1: DOWN", "InfiniBand")}
    for device, values in (ports | {"mlx5_10": ("4: ACTIVE", "Ethernet")}).items():
        (port := tmp_path / "sys/class/infiniband" / device / "ports/1").mkdir(parents=True)
        for name, value in zip(("state", "link_layer"), values, strict=True):
            (port / name).write_text(f"{value}\n")
    for name, text in {"dev/infiniband/uverbs0": "", "proc/self/status": "CapEff:\t0000\n"}.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    for name in ("NET", "NET_PLUGIN", "IB_DISABLE", "IB_HCA"):
        monkeypatch.delenv(f"NCCL_{name}", raising=False)
    monkeypatch.setattr(nccl, "_can_load", {"libibverbs.so.1", "libnccl-net-ofi.so"}.__contains__)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY,) * 2)
    return tmp_path


@pytest.mark.parametrize(
    ("variables", "name", "detail"),
    [
        ({}, "InfiniBand", "mlx5_0:1, mlx5_10:1"),
        ({"NCCL_IB_HCA": "mlx5_1"}, "RoCE", "mlx5_10:1"),
        ({"NCCL_IB_HCA": "^mlx5_0:1"}, "RoCE", "mlx5_10:1"),
        ({"NCCL_IB_HCA": "=mlx5_1,mlx5_0:2"}, "TCP", "no RDMA port among NCCL_IB_HCA is active"),
        ({"NCCL_IB_DISABLE": "1"}, "TCP", "NCCL_IB_DISABLE is set"),
        ({"NCCL_NET": "Socket", "NCCL_NET_PLUGIN": "ofi"}, "TCP", "NCCL_NET is Socket"),
        ({"NCCL_NET_PLUGIN": "ofi"}, "plug-in", "libnccl-net-ofi.so"),
    ],
)
def test_the_transport_follows_nccls_variables(root, monkeypatch, variables, name, detail):
    for variable, value in variables.items():
        monkeypatch.setenv(variable, value)
    assert nccl_transport(root) == Transport(name=name, detail=detail)


def test_each_thing_that_a_container_may_lack_is_named(root, monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (64 << 10,) * 2)
    assert nccl_transport(root).problem == "it is allowed to lock only 64 KiB of memory"
    (root / "proc/self/status").write_text("CapEff:\t4000\n")
    assert not nccl_transport(root).problem
    monkeypatch.setattr(nccl, "_can_load", lambda _: False)
    assert nccl_transport(root).detail == "libibverbs is not installed"
    (root / "dev/infiniband/uverbs0").unlink()
    assert "/dev/infiniband" in nccl_transport(root).detail
    assert nccl_transport(root / "other").detail == "it has no RDMA device"


def test_an_efa_device_is_of_no_use_without_its_plugin(root):
    for file in root.glob("sys/class/infiniband/*/ports/1/link_layer"):
        file.write_text("Unknown\n")
    assert nccl_transport(root) == Transport(
        name="TCP", detail="its RDMA devices need a plug-in, as EFA does"
    )


def test_the_transport_is_reported_once_for_equal_nodes():
    nodes = [machine("head"), *(machine(f"n{number}", H100) for number in range(3))]
    assert transport_report(nodes[:2]) == []
    assert transport_report(nodes) == ["NCCL on n0 and 2 more: InfiniBand (mlx5_0:1)"]
    odd = machine("n3", H100, transport=Transport(name="TCP", detail="libibverbs is not installed"))
    _, slow, mixed = transport_report([*nodes, odd])
    assert slow.startswith("NCCL on n3: TCP, as libibverbs is not installed")
    assert "NCCL_NET=Socket" in mixed


def test_cards_without_bf16_or_of_another_kind_are_named():
    nodes = [machine("a", H100, H100), machine("b", H100)]
    assert describe_missing_bf16(nodes) is None
    assert describe_mixed_gpus(nodes) is None
    nodes.append(machine("c", H100, T4))
    assert "4 x NVIDIA H100 (79 GiB) on a and 2 more; 1 x Tesla T4 (15 GiB) on c" in describe_mixed_gpus(
        nodes
    )
    assert (
        "Tesla T4 has no bfloat16, so it trains the transformer in float16, and so"
        in describe_missing_bf16(nodes)
    )
    assert "in float16. Tokenizers" in describe_missing_bf16([machine("colab", T4)])


def test_cards_are_those_of_torch(monkeypatch):
    card = SimpleNamespace(name="NVIDIA L4", total_memory=22 << 30, major=8, minor=9)
    for name, value in {"is_available": True, "device_count": 2, "get_device_properties": card}.items():
        monkeypatch.setattr(torch.cuda, name, lambda *_, value=value: value)
    assert machines._list_gpus_with_torch() == [Gpu(name="NVIDIA L4", gib=22, capability=(8, 9))] * 2


@pytest.mark.chaos
def test_a_driver_without_cards_gives_none(monkeypatch):
    monkeypatch.setattr(machines, "may_have_gpu", lambda: True)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert machines.local_gpus.__wrapped__() == []


def test_every_node_of_a_ray_is_described(ray_session, monkeypatch):
    [here] = InProcessLauncher().machines("unused")
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    [node] = InProcessLauncher().machines("unused")
    assert node.gib == here.gib > 1
    assert node.address == "127.0.0.1"
