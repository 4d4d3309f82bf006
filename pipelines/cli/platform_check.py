"""Refuse a platform on which the command would fail later, in an import or in Ray."""

import platform

_SUPPORTED = {("Linux", "x86_64"), ("Linux", "aarch64"), ("Darwin", "arm64")}


def require_supported_platform() -> None:
    """Exit with one line unless this is one of the platforms that the README names."""
    system, machine = platform.system(), platform.machine()
    if (system, machine) not in _SUPPORTED:
        fix = "WSL 2" if system == "Windows" else "Linux (x86_64 or aarch64), or macOS with an arm64 Python"
        raise SystemExit(f"error: nextscale does not run on {system} ({machine}). Use {fix}")
