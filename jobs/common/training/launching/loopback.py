"""Bind torch's rendezvous store to the loopback interface when all workers run on this machine.

The workers find each other through torch's `TCPStore`. It listens on every interface regardless of its host
name, and has no authentication. The only way to restrict it is to pass it a socket that is already bound.
"""

from __future__ import annotations

import socket
from importlib import import_module
from typing import Any

import torch.distributed as dist
from ray.train.torch import TorchConfig


class LoopbackConfig(TorchConfig):  # type: ignore[misc]
    """A Ray Train `TorchConfig` whose rendezvous store listens only on loopback if all workers are local."""

    @property
    def backend_cls(self) -> type:
        """The backend class that Ray Train uses to set up the process group once the workers have started."""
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
