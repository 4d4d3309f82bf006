"""Reject unsupported platforms at startup, before the command fails in an import or in Ray."""

import platform

_SUPPORTED = {("Linux", "x86_64"), ("Linux", "aarch64"), ("Darwin", "arm64")}


def require_supported_platform() -> None:
    """Exit with a one-line error unless the platform is Linux (x86_64 or aarch64) or macOS (arm64)."""
    system, machine = platform.system(), platform.machine()
    if (system, machine) not in _SUPPORTED:
        fix = "WSL 2" if system == "Windows" else "Linux (x86_64 or aarch64), or macOS with an arm64 Python"
        raise SystemExit(f"error: nextscale does not run on {system} ({machine}). Use {fix}")
