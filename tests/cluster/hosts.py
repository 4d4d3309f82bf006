"""A cluster on one machine: each host is a network namespace with its own address, and runs one server.

Ray uses TLS and a token. This process is the laptop, on the same switch.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from glob import glob
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_process, wait_until

NAMES = ("laptop", "s3", "database", "head", "worker1", "worker2")
ADDRESS = {name: f"10.231.77.{number}" for number, name in enumerate(NAMES, 1)}
PORT = {"s3": 9000, "database": 5432, "head": 8265}
BUCKET = "project"

_PATH = os.pathsep.join(
    [str(Path(sys.executable).parent), os.environ["PATH"], *glob("/usr/lib/postgresql/*/bin")]
)
_PROGRAMS = {
    "ip": "iproute2",
    "initdb": "PostgreSQL's server",
    "rclone": "rclone 1.65 or later",
    "openssl": "openssl",
}


def missing() -> list[str]:
    """What this machine lacks."""
    programs = [package for program, package in _PROGRAMS.items() if not shutil.which(program, path=_PATH)]
    return programs + ["root"] * (os.getuid() != 0) + ["Linux"] * (sys.platform != "linux")


class Hosts:
    """Starts, kills and disconnects them. Their data is in `folder`, and their logs in `logs`."""

    def __init__(self, folder: Path, logs: Path) -> None:
        self.folder, self.logs, self._prefix = folder, logs, f"ns{os.getpid()}"
        self._servers: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://{ADDRESS['s3']}:{PORT['s3']}",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": secrets.token_hex(),
            "AWS_DEFAULT_REGION": "us-east-1",
            "RAY_AUTH_TOKEN": secrets.token_hex(),
            "no_proxy": ",".join(["127.0.0.1", *ADDRESS.values()]),
        }

    def wire(self) -> None:
        switch = f"{self._prefix}-switch"
        self._run(f"ip netns add {switch}; ip -n {switch} link add name switch up type bridge")
        for name, address in ADDRESS.items():
            ip, device = (
                ("ip", self._prefix) if name == "laptop" else (f"ip -n {self._prefix}-{name}", "eth0")
            )
            if name != "laptop":
                self._run(f"ip netns add {self._prefix}-{name}; {ip} link set lo up")
            self._run(f"{ip} link add name {device} type veth peer name {name} netns {switch}")
            self._run(f"{ip} address add {address}/24 dev {device}; {ip} link set {device} up")
            self._run(f"ip -n {switch} link set dev {name} master switch up")

    def prepare(self) -> None:
        """Make Ray's certificate, the bucket and the database."""
        names = ",".join(["DNS:localhost", "IP:127.0.0.1", *(f"IP:{one}" for one in ADDRESS.values())])
        certificate = f"-subj /CN=ray -addext subjectAltName={names} -keyout tls.key -out tls.crt"
        self._run(f"openssl req -x509 -newkey rsa:2048 -nodes {certificate}")
        self._run(f"chmod 711 .; mkdir -p ray s3/{BUCKET}; install -d -o nobody database")
        self._run("runuser -u nobody -- initdb --no-sync -U dagster -E UTF8 database")
        self._run(f"echo 'host all all {ADDRESS['laptop']}/32 trust' >> database/pg_hba.conf")

    def start(self, name: str, disk: str = "4g", **variables: str) -> None:
        """Start a host's server, and wait until it is ready."""
        own = {"PATH": _PATH, "GLOO_SOCKET_IFNAME": "eth0", "RAY_AUTH_MODE": "token", "RAY_USE_TLS": "1"}
        own |= dict.fromkeys(("RAY_TLS_SERVER_CERT", "RAY_TLS_CA_CERT"), f"{self.folder}/tls.crt")
        own |= {"RAY_TLS_SERVER_KEY": f"{self.folder}/tls.key", "RAY_worker_niceness": "0"}
        own |= {"RAY_USAGE_STATS_ENABLED": "0"}
        script = f"mount -t tmpfs -o size={disk} tmpfs ray && exec {self._command(name)}"
        log = self.logs / f"{name}.log"
        with log.open("wb") as stream:
            command = [*self.enter(name), "sh", "-c", script]
            environment = os.environ | self.environment | own | variables
            server = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=stream, stderr=stream)
        self._servers[name] = server

        def is_ready() -> bool:
            if name == "s3":
                with socket.socket() as probe:
                    return probe.connect_ex((ADDRESS[name], PORT[name])) == 0
            return any(words in log.read_text() for words in ("Ray runtime started", "ready to accept"))

        wait_until(
            lambda: server.poll() is not None or is_ready(),
            f"{name} to start or give up",
            seconds=JOB_DEADLINE_SECONDS,
            interval=0.3,
            details=log.read_text,
        )
        if "timed out during startup" in log.read_text():  # Ray waits for 30 s, however busy the machine is
            self.kill(name)
            self.start(name, disk, **variables)
        else:
            assert server.poll() is None, log.read_text()[-3000:]

    def enter(self, name: str) -> list[str]:
        """What to put before a command so that it runs on a host."""
        return ["ip", "netns", "exec", f"{self._prefix}-{name}"]

    def _command(self, name: str) -> str:
        address = ADDRESS[name]
        ray = "python -P -m nextscale.infra.launching.ray_cli"
        ray += f" start --block --node-ip-address={address} --object-store-memory=200000000"
        if name == "s3":
            return f"rclone serve s3 s3 --addr {address}:{PORT[name]} --auth-key test,$AWS_SECRET_ACCESS_KEY"
        if name == "database":  # its last process may not have been reaped yet
            postgres = f"postgres -D database -h {address} -c unix_socket_directories="
            return f"runuser -u nobody -- sh -c 'rm -f database/*.pid; {postgres}'"
        if name == "head":
            return f"{ray} --head --num-cpus=0 --dashboard-host={address} --temp-dir=$PWD/ray"
        return f"{ray} --address={ADDRESS['head']}:6379 --num-cpus=1"

    def processes(self, name: str) -> list[int]:
        return list(map(int, self._run(f"ip netns pids {self._prefix}-{name} || true").split()))

    def kill(self, name: str) -> None:
        """End everything on a host at once."""

        def kill_remaining() -> list[int]:
            found = self.processes(name)
            for process in found:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            return found

        wait_until(lambda: not kill_remaining(), f"all processes on {name} to exit")
        if server := self._servers.pop(name, None):
            wait_for_process(server, f"the killed server on {name}")

    def connect(self, name: str, connected: bool) -> None:
        """Put a host on the switch, or let its packets vanish."""
        self._run(
            f"ip -n {self._prefix}-switch link set dev {name} {'master switch' if connected else 'nomaster'}"
        )

    def remove(self) -> None:
        for name in (*reversed(NAMES[1:]), "switch"):
            self.kill(name)
            self._run(f"ip netns delete {self._prefix}-{name} || true")

    def _run(self, script: str) -> str:
        done = subprocess.run(
            ["sh", "-ec", script],
            cwd=self.folder,
            env=os.environ | {"PATH": _PATH},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, f"{script}: {done.stderr}"
        return done.stdout


@contextmanager
def started(logs: Path) -> Iterator[Hosts]:
    """A running cluster, of which nothing is left afterwards."""
    with TemporaryDirectory(dir="/tmp") as folder:  # Ray's sockets need a short path
        hosts = Hosts(Path(folder), logs)
        try:
            hosts.wire()
            hosts.prepare()
            for name in NAMES[1:]:
                hosts.start(name)
            yield hosts
        finally:
            hosts.remove()
