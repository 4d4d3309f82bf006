"""The memory, GPUs and network of the machines that jobs run on.

`python -m nextscale.infra.machines` prints this machine's GPUs as JSON. Others start it as a process, so
that they neither import torch nor initialise CUDA.
"""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, TypeVar

from pydantic import BaseModel, TypeAdapter

from nextscale.infra.errors import UserError
from nextscale.infra.gpu_presence import may_have_gpu
from nextscale.infra.gpu_setup import Problem, install_advice, triton_problems, why_no_gpu
from nextscale.infra.nccl import Transport, nccl_transport

T = TypeVar("T")

_GIB = 1 << 30
_TIMEOUT_SECONDS = 300
"""For importing torch from a network disk. A driver that has lost a card never answers."""


class Gpu(BaseModel, frozen=True):
    """A card, or a MIG slice of one."""

    name: str
    gib: float
    capability: tuple[int, int]
    has_kernels: bool = True
    """Whether the installed torch was built for it. If not, torch lists it, and its first kernel fails."""

    @property
    def has_bf16(self) -> bool:
        """Whether it multiplies in bfloat16: NVIDIA's cards since Ampere. AMD's report 9 or more."""
        return self.capability >= (8, 0)


class Machine(BaseModel):
    """What a machine offers to jobs."""

    address: str
    gib: float
    """Main memory, or a container's limit."""
    gpus: list[Gpu] = []
    transport: Transport | None = None
    """None if it has no GPUs."""
    gpu_problem: Problem | None = None
    """Why torch cannot use a card that it has."""
    compile_problems: list[Problem] = []
    """What Triton lacks; empty if it has no card."""


_GPUS = TypeAdapter(list[Gpu])


@cache
def local_gpus() -> list[Gpu]:
    """The GPUs that torch can use here, within CUDA_VISIBLE_DEVICES.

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


def gpu_problem(gpus: Sequence[Gpu]) -> Problem | None:
    """Why torch cannot use a card of this machine, given the `local_gpus`."""
    for gpu in gpus:
        if not gpu.has_kernels:
            what = "torch has no kernels for the {} (compute capability {}.{})"
            return Problem(what=what.format(gpu.name, *gpu.capability), fix=install_advice(gpu.capability))
    return None if gpus else why_no_gpu()


def this_machine() -> Machine:
    """The machine of this process."""
    from ray._common.utils import get_system_memory

    gpus = local_gpus()
    problem = gpu_problem(gpus)
    return Machine(
        address=socket.gethostname(),
        gib=get_system_memory() / _GIB,
        gpus=gpus,
        transport=nccl_transport() if gpus else None,
        gpu_problem=problem,
        compile_problems=list(filter(None, triton_problems().values())) if gpus or problem else [],
    )


def this_node() -> Machine:
    """The node of this Ray task, without the GPUs that it keeps from Ray, as a head often does."""
    import ray

    node = ray.get_runtime_context().get_node_id()
    [offered] = (one["Resources"].get("GPU", 0) for one in ray.nodes() if one["NodeID"] == node)
    machine = this_machine()
    machine.address, machine.gpus = ray.util.get_node_ip_address(), machine.gpus[: int(offered)]
    if not offered:
        machine.gpu_problem, machine.compile_problems = None, []
    return machine


def on_every_node(function: Callable[..., T], *arguments: Any) -> list[T]:
    """Call a function on each node of the connected Ray. One that is just going away is left out."""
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


def _ask_torch() -> list[Gpu]:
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
    """`sm_80` runs on later cards of its major version, `compute_80` on all later ones. AMD's always pass."""
    built = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(architectures))
    return not built or any(
        (int(first), int(second)) <= (major, minor) and (kind == "compute" or int(first) == major)
        for kind, first, second in built
    )


if __name__ == "__main__":
    print(_GPUS.dump_json(_ask_torch()).decode())
