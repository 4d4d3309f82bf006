"""Change the main memory that data loaders find."""

import psutil

from nextscale.infra.hardware import loader_memory


def set_memory(monkeypatch, gib, limit_files=()):
    """Give the machine `gib` GiB, and read a container's limit only from `limit_files`."""
    memory = psutil.virtual_memory()._replace(total=int(gib * 2**30))
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    monkeypatch.setattr(loader_memory, "CONTAINER_LIMITS", limit_files)
