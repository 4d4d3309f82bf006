"""Deploy models on Ray Serve.

Ray Serve batches the requests, limits their queue, replaces dead replicas and exports metrics.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import ray
import torch
from fastapi import FastAPI
from ray import serve
from ray._common.network_utils import build_address
from ray._common.tls_utils import add_port_to_grpc_server
from ray.serve._private import replica
from starlette.types import ASGIApp

from nextscale.infra.errors import UserError
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.system.web import Guard
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.image_store import ROUTE
from nextscale.jobs.generate.serve.order import Order
from nextscale.jobs.generate.serve.settings import Serving
from nextscale.jobs.generate.serve.shared_actor import SharedStore
from nextscale.model.inference.settings import Trained

NAME = "nextscale"

WAIT_SECONDS = 0.01
"""The time in seconds that a request waits for other requests to share its batch."""

_STARTED = SharedStore()
"""A handle that keeps the replicas' shared actor alive for as long as the deploying process runs."""


class Replica:
    """A Ray Serve replica, which holds one copy of each served model and exposes the HTTP API."""

    def __init__(self, trained: Trained, serving: Serving) -> None:
        _listen_at_node_address()
        self._engines = {
            one.name: Engine(one, serving.batch, serving.dtype, serving.device)
            for one in (trained, *serving.others)
        }
        self._default, self._token = trained.name, serving.token
        self._orders = 0
        # Always use the same thread, because every thread that runs the model retains its own memory.
        thread = ThreadPoolExecutor(1)

        async def write(orders: list[Order]) -> list[None]:
            for name, engine in self._engines.items():
                own = [order for order in orders if (order.model or self._default) == name]
                await asyncio.wrap_future(thread.submit(engine.write, own))
            return [None] * len(orders)

        self._batched = serve.batch(max_batch_size=serving.batch, batch_wait_timeout_s=WAIT_SECONDS)(write)

    def names(self) -> list[str]:
        """Return the names of the served models, with the default model first."""
        return list(self._engines)

    async def write(self, order: Order) -> None:
        """Add a client's request to the next batch, and wait until that batch has been generated."""
        self._orders += 1
        try:
            await self._batched(order)
        finally:
            self._orders -= 1

    async def check_health(self) -> None:
        """Raise if an earlier CUDA error has made the GPU unusable, so that Ray replaces this replica."""
        if torch.cuda.is_available():
            await asyncio.to_thread(torch.cuda.synchronize)

    def __serve_build_asgi_app__(self) -> ASGIApp:
        app = FastAPI(openapi_url=None)
        app.get("/health")(
            lambda: {"requests": self._orders, "steps": sum(one.steps for one in self._engines.values())}
        )
        shared = SharedStore()
        app.mount("/v1", create_api(self, shared, shared.log))
        app.add_middleware(Guard, token=self._token, secret_links=f"/v1{ROUTE}")
        return app


def _listen_at_node_address() -> None:
    """Make Ray Serve bind the replica's gRPC port only to its node's address, which is loopback locally.

    By default, Ray Serve opens this port on every interface once the replica is built, and has no setting to
    prevent that. The port accepts pickled calls without authentication.
    """

    def add_port(server: Any, address: str) -> Any:
        host = ray.util.get_node_ip_address()
        return add_port_to_grpc_server(server, build_address(host, address.rpartition(":")[2]))

    vars(replica)["add_port_to_grpc_server"] = add_port


def deploy(trained: Trained, serving: Serving) -> str:
    """Start serving, wait until the model is loaded, and return the URL of the Prometheus metrics.

    Raises:
        UserError: Ray Serve is already running, there are more replicas than GPUs or cores, the device is
            missing, or the model cannot be loaded.
    """
    ensure_ray()
    if serve.status().proxies:
        # A running Ray Serve would keep its listening address, which may be open to the whole network.
        raise UserError(
            "Ray Serve is already running on this cluster", "RAY_ADDRESS", "Stop it first: serve shutdown"
        )
    gpus = int(ray.cluster_resources().get("GPU", 0)) if serving.device in (None, "cuda") else 0
    if serving.device == "cuda" and not gpus:
        raise UserError("Ray has no GPU", "--device", "Use cpu, or see `nextscale doctor` for the reason")
    room = gpus or int(ray.cluster_resources()["CPU"])
    if serving.replicas > room:
        raise UserError(f"there are only {room} {'GPUs' if gpus else 'cores'}", "--replicas", "Start fewer")
    largest = max(int(node["Resources"].get("CPU", 0)) for node in ray.nodes())
    deployment = serve.deployment(
        serve.ingress()(Replica),
        num_replicas=serving.replicas,
        ray_actor_options={"num_gpus": 1} if gpus else {"num_cpus": max(1, largest // serving.replicas)},
        max_ongoing_requests=2 * serving.batch,  # the next batch fills while the current one runs
        max_queued_requests=serving.queue,
    )
    _STARTED.start()
    serve.start(http_options={"host": "0.0.0.0" if serving.token else "127.0.0.1", "port": serving.port})
    try:
        serve.run(deployment.bind(trained, serving), name=NAME)
    except RuntimeError as error:
        withdraw()
        raise UserError(f"cannot be served: {str(error).strip().splitlines()[-1]}", trained.name) from error
    node = ray.nodes()[0]
    return f"http://{node['NodeManagerAddress']}:{node['MetricsExportPort']}/metrics"


def withdraw() -> None:
    """Remove the deployment, and shut down Ray Serve if it runs no other application.

    On a cluster, the replicas would otherwise outlive the process that deployed them.
    """
    if serve.status().applications.keys() <= {NAME}:
        serve.shutdown()
    else:
        serve.delete(NAME)
