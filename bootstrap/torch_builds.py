"""Choose the build of torch that suits a machine's NVIDIA driver and GPUs.

uv's own `--torch-backend auto` looks only at the driver. It would give a V100 with a recent driver a CUDA 13
build, which has no kernels for that GPU.
"""

import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bootstrap.commands import capture

_WSL_SMI = "/usr/lib/wsl/lib/nvidia-smi"
"""The location of `nvidia-smi` on WSL, where it is not on the PATH under sudo, ssh or systemd."""
DRIVER_FILE = Path("/proc/driver/nvidia/version")


class Driver(NamedTuple):
    """The detected properties of the NVIDIA driver.

    `version` is its major version, or None without a driver. `capabilities` has the compute capability of
    each GPU, and is empty if they are unknown. `smi_fails` means that `nvidia-smi` exists but gave no answer.
    """

    version: "int | None"
    capabilities: "list[float]"
    smi_fails: bool = False


class CudaBuild(NamedTuple):
    """A value of `TORCH`, the oldest driver that it runs on, and the compute capabilities of its kernels."""

    name: str
    min_driver: int
    min_capability: float
    min_capability_on_arm: float
    max_capability: float


# From the support matrix in PyTorch's RELEASE.md. The preferred build comes first. PyPI's build is for
# CUDA 13.2; it runs on every driver for CUDA 13, and includes PTX for later GPUs.
CUDA_BUILDS = (CudaBuild("pypi", 580, 7.5, 8.0, float("inf")), CudaBuild("cu126", 525, 5.0, 8.0, 9.0))


def detect_driver(driver_file: Path = DRIVER_FILE, timeout: float = 30) -> Driver:
    """Query `nvidia-smi`. If it is missing or fails, as after a driver update, read `driver_file`."""
    smi = shutil.which("nvidia-smi") or shutil.which(_WSL_SMI)
    # Query one field at a time, because an old driver refuses a whole query with an unknown field.
    versions = _query_gpus(smi, "driver_version", timeout) if smi else []
    if smi and versions:
        return Driver(int(versions[0]), _query_gpus(smi, "compute_cap", timeout))
    found = None
    with suppress(OSError):
        found = re.search(r"NVRM version:.*?\s(\d{3,})\.\d+", driver_file.read_text(errors="replace"))
    return Driver(int(found.group(1)) if found else None, [], smi_fails=bool(smi))


def choose_build(system: str, machine: str, driver: Driver) -> "tuple[str, str]":
    """Return the value of `TORCH` for a machine, and the reason for the user.

    `system` and `machine` are the results of `platform.system()` and `platform.machine()`.
    """
    if system != "Linux":
        return "pypi", "the only build for this system"
    if driver.version is None and driver.smi_fails:
        return "cpu", "nvidia-smi fails; to use a GPU, repair its driver and run `nextscale doctor`"
    if driver.version is None:
        return "cpu", "no NVIDIA driver was found"

    def count_gpus(build: CudaBuild) -> int:
        least = build.min_capability if machine == "x86_64" else build.min_capability_on_arm
        return sum(least <= capability <= build.max_capability for capability in driver.capabilities)

    with_kernels = [build for build in CUDA_BUILDS if count_gpus(build) or not driver.capabilities]
    if not with_kernels:
        return "cpu", f"no build supports a GPU of compute capability {max(driver.capabilities)}"
    usable = [build for build in with_kernels if driver.version >= build.min_driver]
    if not usable:
        best = max(with_kernels, key=count_gpus)
        fix = f"update it to {best.min_driver} or later, and run `make setup TORCH={best.name}`"
        return "cpu", f"NVIDIA driver {driver.version} is too old; to use the GPU, {fix}"
    gpus = f" and compute capability {min(driver.capabilities)}" if driver.capabilities else ""
    return max(usable, key=count_gpus).name, f"for NVIDIA driver {driver.version}{gpus}"


def _query_gpus(smi: str, field: str, timeout: float) -> "list[float]":
    """Return a numeric field of each GPU. The status is ignored, since one faulty GPU makes it nonzero."""
    output = capture([smi, f"--query-gpu={field}", "--format=csv,noheader"], timeout).stdout
    return [float(number) for number in re.findall(r"(?m)^\s*(\d+\.\d+)(?:\.\d+)?\s*$", output)]
