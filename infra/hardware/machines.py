"""Describe the memory, GPUs and network of the machines that jobs run on.

`python -m nextscale.infra.hardware.machines` prints this machine's GPUs as JSON. `local_gpus` runs that
command in a subprocess, so that its caller neither imports torch nor initialises CUDA.
"""

from __future__ import annotations

import os
import platform
import re
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from pydantic import BaseModel, TypeAdapter

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.hardware.gpu_setup import (
    SetupProblem,
    diagnose_missing_gpu,
    install_advice,
    triton_problems,
)
from nextscale.infra.hardware.nccl import Transport, nccl_transport
from nextscale.infra.hardware.out_of_memory import is_check_off

_GIB = 1 << 30
_OLDEST_COMPILED = (7, 0)
"""The lowest compute capability for which torch compiles kernels with Triton."""
_TIMEOUT_SECONDS = 300
"""The time limit in seconds for listing the GPUs.

It is long enough to import torch from a network disk. A limit is needed because a driver that has lost a GPU
never answers.
"""


class Gpu(BaseModel, frozen=True):
    """The name, memory and compute capability of one GPU or MIG slice."""

    name: str
    gib: float
    capability: tuple[int, int]
    has_kernels: bool = True
    """Whether the installed torch was built for this GPU. If not, torch lists it but fails to run kernels."""


class Machine(BaseModel):
    """The memory, GPUs and network transport of one machine, and any problems with its GPU setup."""

    address: str
    gib: float
    """The main memory in GiB, or the memory limit if the process runs in a container."""
    gpus: list[Gpu] = []
    transport: Transport | None = None
    """The network transport that NCCL will use on this machine, or None if the machine has no GPUs."""
    gpu_problem: SetupProblem | None = None
    """The reason why torch cannot use a GPU that is installed in this machine, if there is one."""
    compile_problems: list[SetupProblem] = []
    """The requirements of Triton that this machine does not meet. Empty if the machine has no GPU."""


_GPUS = TypeAdapter(list[Gpu])


@cache
def local_gpus() -> list[Gpu]:
    """Return the GPUs that torch can use on this machine, respecting CUDA_VISIBLE_DEVICES.

    Raises:
        UserError: the driver fails or does not answer.
    """
    if not may_have_gpu():
        return []
    command = [sys.executable, "-P", "-m", __name__]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_SECONDS, check=True)
    except subprocess.SubprocessError as error:
        said = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else "no answer"
        what = f"its GPUs cannot be listed ({said.rpartition(chr(10))[2]})"
        raise UserError(what, socket.gethostname(), "Check the driver with nvidia-smi") from error
    return _GPUS.validate_json(done.stdout.splitlines()[-1])


@cache
def describe_hardware() -> str:
    """Return the names of this machine's processor and GPUs, which decide whether a timing applies to it.

    Raises:
        UserError: the GPUs cannot be listed.
    """
    names = [platform.processor() or platform.machine()]
    with suppress(OSError):  # Only Linux has this file.
        names = re.findall(r"(?m)^model name\s*: (.+)", Path("/proc/cpuinfo").read_text())[:1] or names
    return ", ".join([*names, *sorted({gpu.name for gpu in local_gpus()})])


def count_cores() -> int:
    """Return the number of CPU cores that this process may use."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def gpu_problem(gpus: Sequence[Gpu]) -> SetupProblem | None:
    """Return why torch cannot use a GPU of this machine, or None. `gpus` is the result of `local_gpus`."""
    for gpu in gpus:
        if not gpu.has_kernels:
            what = "torch has no kernels for the {} (compute capability {}.{})"
            return SetupProblem(
                what=what.format(gpu.name, *gpu.capability), fix=install_advice(gpu.capability)
            )
    return None if gpus else diagnose_missing_gpu()


def old_gpu_problem(gpus: Sequence[Gpu]) -> SetupProblem | None:
    """Return a problem if a GPU is too old for Triton, which compiles the transformer's training, or None."""
    for gpu in gpus:
        if gpu.capability < _OLDEST_COMPILED:
            what = "the {} has compute capability {}.{}, but Triton needs {}.{} to train the transformer"
            fix = "Use a T4 or a newer GPU, exclude this one with CUDA_VISIBLE_DEVICES, or set `device: cpu`"
            return SetupProblem(what=what.format(gpu.name, *gpu.capability, *_OLDEST_COMPILED), fix=fix)
    return None


def find_local_gpu_problems(compiles: bool = True) -> list[SetupProblem]:
    """Return the reasons why `device: auto` must not use this machine's GPUs, without initialising CUDA.

    The list is empty if the GPUs work, if there are none, or if NEXTSCALE_MEMORY_CHECK is off.

    Args:
        compiles: whether the GPUs must also run Triton's kernels, as the transformer's training does.
    """
    if is_check_off():
        return []
    try:
        gpus = local_gpus()
    except UserError as error:
        return [SetupProblem(what=f"on this machine, {error.what}", fix=error.fix)]
    if compiles and (old := old_gpu_problem(gpus)):
        return [old]  # No other build of torch and no compiler would help.
    problem = gpu_problem(gpus)
    missing = triton_problems().values() if compiles and (gpus or problem) else ()
    return list(filter(None, [problem, *missing]))


def read_memory_gib() -> float:
    """Return this machine's main memory in GiB, or the memory limit if the process runs in a container."""
    from ray._common.utils import get_system_memory

    return float(get_system_memory() / _GIB)


def this_machine() -> Machine:
    """Inspect the machine that this process runs on, and return its memory, GPUs and network transport."""
    gpus = local_gpus()
    problem = gpu_problem(gpus)
    return Machine(
        address=socket.gethostname(),
        gib=read_memory_gib(),
        gpus=gpus,
        transport=nccl_transport() if gpus else None,
        gpu_problem=problem,
        compile_problems=list(filter(None, triton_problems().values())) if gpus or problem else [],
    )


def read_node_resources() -> dict[str, float]:
    """Return the resources, such as `CPU` and `GPU`, that the node of this Ray task offers to Ray."""
    import ray

    node = ray.get_runtime_context().get_node_id()
    [resources] = (one["Resources"] for one in ray.nodes() if one["NodeID"] == node)
    return dict(resources)


def this_node() -> Machine:
    """Inspect the Ray node that this task runs on, counting only the GPUs that the node offers to Ray.

    A head node often has GPUs that it does not offer.
    """
    import ray

    offered = read_node_resources().get("GPU", 0)
    machine = this_machine()
    machine.address, machine.gpus = ray.util.get_node_ip_address(), machine.gpus[: int(offered)]
    if not offered:
        machine.gpu_problem, machine.compile_problems = None, []
    return machine


def on_every_node[T](function: Callable[..., T], *arguments: Any) -> list[T]:
    """Call a function once on each live Ray node and return the results, skipping nodes that shut down."""
    import ray
    from ray.exceptions import RayError, RayTaskError
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    places = (
        NodeAffinitySchedulingStrategy(one["NodeID"], soft=False) for one in ray.nodes() if one["Alive"]
    )
    task, results = ray.remote(function), []
    for answer in [task.options(num_cpus=0, scheduling_strategy=one).remote(*arguments) for one in places]:
        try:
            results.append(ray.get(answer))
        except RayTaskError as error:
            raise error.cause from None
        except RayError:
            continue
    return results


def _list_gpus_with_torch() -> list[Gpu]:
    import torch

    count = torch.cuda.device_count() if torch.cuda.is_available() else 0
    cards = map(torch.cuda.get_device_properties, range(count))
    return [
        Gpu(
            name=one.name,
            gib=one.total_memory / _GIB,
            capability=(one.major, one.minor),
            has_kernels=_is_built_for(one.major, one.minor, torch.cuda.get_arch_list()),
        )
        for one in cards
    ]


def _is_built_for(major: int, minor: int, architectures: Sequence[str]) -> bool:
    """Return whether a torch built for `architectures` runs on a GPU of compute capability `major.minor`.

    `sm_80` runs on later GPUs of the same major version, and `compute_80` on all later GPUs. A build for AMD
    always passes.
    """
    built = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(architectures))
    return not built or any(
        (int(first), int(second)) <= (major, minor) and (kind == "compute" or int(first) == major)
        for kind, first, second in built
    )


if __name__ == "__main__":
    print(_GPUS.dump_json(_list_gpus_with_torch()).decode())
