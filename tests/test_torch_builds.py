"""The build of torch that `make setup` chooses for a machine's driver and GPUs."""

import pytest

from bootstrap.torch_builds import CUDA_BUILDS, Driver, choose_build, detect_driver
from nextscale.infra.hardware.gpu_setup import MIN_DRIVER

PROPRIETARY = "NVRM version: NVIDIA UNIX x86_64 Kernel Module  550.54.15  Tue Mar  5 22:23:56 UTC 2024\n"
OPEN = "NVRM version: NVIDIA UNIX Open Kernel Module for aarch64  580.95.05\nGCC version: 12.2.0\n"


@pytest.mark.parametrize(
    ("machine", "driver", "capabilities", "build", "reason"),
    [
        ("x86_64", None, [], "cpu", "no NVIDIA driver"),
        ("aarch64", None, [], "cpu", "no NVIDIA driver"),
        ("x86_64", 580, [7.5], "pypi", "driver 580"),
        ("x86_64", 700, [15.0], "pypi", "driver 700"),
        ("x86_64", 579, [9.0], "cu126", "driver 579"),
        ("x86_64", 525, [8.6], "cu126", "driver 525"),
        ("x86_64", 580, [7.0], "cu126", "capability 7.0"),
        ("x86_64", 580, [8.9, 6.1], "cu126", "capability 6.1"),
        ("x86_64", 580, [7.0, 12.0], "pypi", "driver 580"),
        ("x86_64", 580, [3.5, 8.6], "pypi", "driver 580"),
        ("x86_64", 550, [], "cu126", "driver 550"),
        ("x86_64", 590, [], "pypi", "driver 590"),
        ("x86_64", 570, [12.0], "cpu", "update it to 580 or later, and run `make setup TORCH=pypi`"),
        ("x86_64", 520, [7.0], "cpu", "update it to 525 or later, and run `make setup TORCH=cu126`"),
        ("x86_64", 470, [], "cpu", "driver 470 is too old"),
        ("x86_64", 470, [3.7], "cpu", "no build supports a GPU of compute capability 3.7"),
        ("aarch64", 550, [9.0], "cu126", "driver 550"),
        ("aarch64", 580, [12.1], "pypi", "driver 580"),
        ("aarch64", 580, [7.5], "cpu", "no build supports"),
    ],
)
def test_the_build_suits_the_driver_and_the_gpus(machine, driver, capabilities, build, reason):
    chosen, explanation = choose_build("Linux", machine, Driver(driver, capabilities))
    assert chosen == build
    assert reason in explanation


def test_a_mac_needs_no_other_index():
    assert choose_build("Darwin", "arm64", Driver(None, []))[0] == "pypi"


def test_the_setup_and_the_doctor_require_the_same_drivers():
    assert {build.min_driver for build in CUDA_BUILDS} == set(MIN_DRIVER.values())


@pytest.fixture
def detect(tmp_path, monkeypatch):
    """Detect the driver, given the script of `nvidia-smi` and the text of the kernel's driver file."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def detect(script, kernel=None, **options):
        (tmp_path / "nvidia-smi").write_text(f"#!/bin/sh\n{script}")
        (tmp_path / "nvidia-smi").chmod(0o755)
        if kernel:
            (tmp_path / "version").write_text(kernel)
        return detect_driver(tmp_path / "version", **options)

    return detect


@pytest.mark.parametrize(
    ("versions", "capabilities", "driver"),
    [
        (r"572.60\r\n572.60\r\n", r"8.6\r\n12.0\r\n", Driver(572, [8.6, 12.0])),
        (r"470.82.01\n", r"Field compute_cap is not a valid field to query.\n", Driver(470, [])),
        (r"No handle for GPU 0000:3B:00.0 \370\n550.54.15\n", r"[N/A]\n8.0\n", Driver(550, [8.0])),
    ],
    ids=["two GPUs on WSL", "an old driver", "a faulty GPU"],
)
def test_the_answers_of_nvidia_smi_are_read(detect, versions, capabilities, driver):
    script = f'case "$1" in *driver_version) printf "{versions}";; *) printf "{capabilities}";; esac; exit 15'
    assert detect(script) == driver


@pytest.mark.parametrize(("kernel", "build"), [(PROPRIETARY, "cu126"), (OPEN, "pypi"), (None, "cpu")])
def test_if_nvidia_smi_fails_the_kernel_names_the_driver(detect, kernel, build):
    driver = detect(
        "echo 'Driver/library version mismatch'; echo 'NVML library version: 590.44'; exit 18", kernel
    )
    chosen, reason = choose_build("Linux", "x86_64", driver)
    assert chosen == build
    assert ("nvidia-smi fails" in reason) == (kernel is None)


def test_an_nvidia_smi_that_hangs_is_given_up(detect):
    assert detect("exec /bin/sleep 600", PROPRIETARY, timeout=0.05) == Driver(550, [], smi_fails=True)
