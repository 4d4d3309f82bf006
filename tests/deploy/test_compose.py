"""The services of compose.yaml, each with its own command, variables and volumes."""

from __future__ import annotations

import json
import secrets
from dataclasses import replace
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.deploy.containers import Container, Network
from tests.deploy.image import DEPLOY, output
from tests.deploy.visitor import LOGINS, Visitor
from tests.pipelines.test_scheduling import TINY
from tests.waiting import DEADLINE_SECONDS
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

pytestmark = [pytest.mark.deploy, pytest.mark.usefixtures("tools")]

SECRETS = LOGINS | {
    one: secrets.token_hex() for one in ("POSTGRES_PASSWORD", "S3_PASSWORD", "RAY_AUTH_TOKEN")
}
RUN = "nextscale run --recipe /data/tiny.yaml --set launcher=ray_jobs --set ray_address=http://head:8265"

DIRECT: dict[str, Any] = {"trust_env": False, "timeout": DEADLINE_SECONDS}
"""Options of httpx for a request that bypasses any proxy and may take long on a busy machine."""

Services = dict[str, Container]


def configuration(**changes: str) -> dict[str, Any]:
    variables = SECRETS | {"COMMIT": "123", "DATA": str(Path(TINY).parent)} | changes
    text = output("docker-compose", "-f", DEPLOY / "compose.yaml", "config", "--format=json", **variables)
    return json.loads(text.replace("$$", "$"))["services"]


def start(network: Network, name: str) -> Container:
    service = configuration()[name]
    mounts = {
        one["target"]: network.volume(one["source"]) if one["type"] == "volume" else Path(one["source"])
        for one in service["volumes"]
    }
    shm = int(service.get("shm_size", Container.shm_bytes))
    one = Container(
        name, service["image"], service["command"] or [], service.get("environment", {}), mounts, shm
    )
    started = network.start_ray(one) if name in ("head", "worker") else network.start(one)
    if service["restart"] == "no":
        started.succeed()
    elif check := service.get("healthcheck"):
        started.wait_for(
            lambda: network.start(one.shell(check["test"][1])).end()[0] == 0, f"{name} to be healthy"
        )
    return one


@pytest.fixture(scope="module")
def services(network: Network) -> Services:
    order = TopologicalSorter({name: one.get("depends_on", ()) for name, one in configuration().items()})
    return {name: start(network, name) for name in order.static_order()}


@pytest.mark.parametrize("name", SECRETS)
def test_no_secret_has_a_default(name: str) -> None:
    with pytest.raises(AssertionError, match=f"required variable {name}"):
        configuration(**{name: ""})


def test_two_people_run_at_once_on_a_new_home(network: Network, services: Services) -> None:
    """They share the bucket, the database and Ray, but no folder, and so no lock."""
    web = services["web"]
    mounts = {target: source for target, source in web.mounts.items() if target != "/home/nextscale"}
    command = web.shell(f"{RUN} --select t2i/filtered", NEXTSCALE_HOME="s3://nextscale/new")
    for run in [network.start(replace(command, host=name, mounts=mounts)) for name in ("ann", "bob")]:
        run.succeed()
    token = {"authorization": f"Bearer {SECRETS['RAY_AUTH_TOKEN']}"}
    jobs = httpx.get(f"http://{network.address('head')}:8265/api/jobs/", headers=token, **DIRECT)
    assert sum("t2i-scored" in str(job["submission_id"]) for job in jobs.json()) == 1
    query = "select format('select status from %s.runs', schemaname) from pg_tables where tablename = 'runs'"
    psql = f'echo "{query} \\gexec" | psql -h 127.0.0.1 -U dagster -At'
    statuses = network.start(services["database"].shell(psql)).succeed().split()
    assert len(statuses) >= 2
    assert set(statuses) == {"SUCCESS"}


def test_a_run_goes_on_from_the_ui_after_a_restart(network: Network, services: Services) -> None:
    network.start(services["web"].shell(f"{RUN} --select t2i/scored")).succeed()
    for name in ("s3", "web"):
        network.kill(name)
        start(network, name)
    maintainer = Visitor("maintainer", f"{network.address('web')}:8000/dagster")
    assert maintainer.runs(), "the history is that of the command line"
    assert maintainer.outcome(maintainer.launch("t2i/filtered")) == "SUCCESS"
    page = Visitor("reader", f"{network.address('web')}:8001").request("GET", "/data/t2i/filtered")
    assert "/thumbnail/" in page.text


def test_only_maintainers_change_things(network: Network, services: Services) -> None:
    web = network.address("web")
    maintainer, reader = Visitor("maintainer", f"{web}:8000"), Visitor("reader", f"{web}:8001")
    assert maintainer.request("POST", "/stop", headers={"origin": f"http://{web}:8000"}).status_code == 303
    assert maintainer.request("POST", "/stop", headers={"origin": f"http://{web}:8001"}).status_code == 403
    assert replace(maintainer, name="reader").request("GET", "/").status_code == 401
    for visitor in (maintainer, reader):
        assert visitor.request("GET", "/").status_code == 200
        assert visitor.request("GET", "/data/").headers.get("location", "/").startswith("/")
        assert visitor.request("GET", "/", auth=None).status_code == 401
        assert visitor.request("GET", "/", auth=(visitor.name, "wrong")).status_code == 401
    for path in ("/run", "/stop", "/forget", "/curves", "/thresholds/t2i/filtered"):
        assert reader.request("POST", path).status_code == 403
    for path in ("/dagster/graphql", "/v1/images/generations"):
        assert reader.request("POST", path, headers={"host": "localhost:3000"}).status_code == 404
    assert not network.answers("web", 3000)
    assert httpx.get(f"http://{web}:3001", **DIRECT).status_code == 401


def test_websockets_pass_the_proxy_unless_another_site_opens_them(
    network: Network, services: Services
) -> None:
    host = f"{network.address('web')}:8000"
    address = f"ws://maintainer:{LOGINS['MAINTAINER_PASSWORD']}@{host}/dagster/graphql"
    with connect(address, origin=f"http://{host}", subprotocols=["graphql-ws"], proxy=None) as socket:
        socket.send('{"type": "connection_init"}')
        assert "connection_ack" in socket.recv(DEADLINE_SECONDS)
    with pytest.raises(InvalidStatus, match="403"), connect(address, origin="http://other", proxy=None):
        pass


def test_strangers_reach_neither_ray_nor_the_bucket(network: Network, services: Services) -> None:
    def is_admitted(authority: str = "/authority", **variables: str) -> bool:
        script = f"""cd /tmp; openssl req -x509 -nodes -subj /CN=ray -keyout tls.key -out tls.crt
            /opt/nextscale/infra/deploy/certify.sh {authority} /tmp/tls; cp /authority/tls.crt tls/ca.crt
            ray health-check --address head:6379"""
        return network.start(services["worker"].shell(script, **variables)).end()[0] == 0

    assert is_admitted()
    # Only the clients that must fail get a short limit.
    hasty = {"RAY_py_gcs_connect_timeout_s": "5", "RAY_nums_py_gcs_reconnect_retry": "1"}
    assert not is_admitted(RAY_AUTH_TOKEN="wrong", **hasty)
    assert not is_admitted(RAY_USE_TLS="0", **hasty)
    assert not is_admitted(authority="/tmp", **hasty)
    assert httpx.get(f"http://{network.address('head')}:8265/api/jobs/", **DIRECT).status_code == 401
    assert httpx.get(f"http://{network.address('s3')}:8333/nextscale", **DIRECT).status_code == 403
    assert not any(network.answers("s3", port) for port in (8080, 8888, 9333))
