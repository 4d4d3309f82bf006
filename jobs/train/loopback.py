"""Workers that all run on this machine meet on its loopback interface.

torch's `TCPStore`, through which they find each other, listens on every interface, whatever its host name
says, and asks for no password. Only a socket that is handed to it can be bound otherwise.
"""

from __future__ import annotations

import socket
from importlib import import_module
from typing import Any

import torch.distributed as dist
from ray.train.torch import TorchConfig


class LoopbackConfig(TorchConfig):  # type: ignore[misc]
    """Ray Train's setup of torch, with the store on loopback if that is where the workers look for it."""

    @property
    def backend_cls(self) -> type:
        """What Ray Train calls when the workers have started."""
        return _Backend


class _Backend(TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        worker_group.execute_single(0, _replace_store)
        super().on_start(worker_group, backend_config)


def _replace_store() -> None:
    # Ray Train calls `init_process_group` itself, and cannot be given a store.
    vars(import_module("torch.distributed.rendezvous"))["TCPStore"] = _store


def _store(host_name: str, port: int, **options: Any) -> Any:
    if options.get("is_master") and host_name in ("127.0.0.1", "::1"):
        family = socket.AF_INET6 if ":" in host_name else socket.AF_INET
        options["master_listen_fd"] = socket.create_server((host_name, port), family=family).detach()
    return dist.TCPStore(host_name, port, **options)  # type: ignore[attr-defined]
