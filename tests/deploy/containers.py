"""Containers without an engine: each has its own address, processes, /dev/shm and layer over the image.

PostgreSQL and the S3 servers are this machine's programs, not their images.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from glob import glob
from itertools import count
from pathlib import Path

from tests.deploy.image import ENVIRONMENT, LAST, output
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_process, wait_until

PATH = os.pathsep.join([os.environ["PATH"], *glob("/usr/lib/postgresql/*/bin")])
_NET = f"10.214.{os.getpid() % 256}"

_POSTGRES = """export PGDATA=/var/lib/postgresql/data
initdb --no-sync -E UTF8 -U $POSTGRES_USER --pwfile <(echo $POSTGRES_PASSWORD)
echo "create database $POSTGRES_USER" | postgres --single postgres
echo host all all all scram-sha-256 >> $PGDATA/pg_hba.conf
exec postgres -h 0.0.0.0 -k /tmp"""

_ENTRYPOINTS = {
    "nextscale": json.loads(LAST["ENTRYPOINT"]),
    "postgres": ["bash", "-ec", _POSTGRES],
    "seaweedfs": ["weed"],
    "minio": ["minio"],
}

_LAYER = """mount -t tmpfs tmpfs layer; cd layer; mkdir upper work root
mount -t overlay -o "lowerdir=$0,upperdir=upper,workdir=work" overlay root
exec bwrap --bind "$PWD/root" / --dev /dev --proc /proc --unshare-pid --unshare-uts --die-with-parent "$@"
"""


@dataclass(frozen=True)
class Container:
    host: str
    image: str
    arguments: list[str]
    environment: dict[str, str] = field(default_factory=dict)
    mounts: dict[str, Path] = field(default_factory=dict)
    shm_bytes: int = 64 << 20
    entrypoint: list[str] | None = None

    def shell(self, script: str, **variables: str) -> Container:
        return replace(
            self, entrypoint=["sh", "-c"], arguments=[script], environment=self.environment | variables
        )


@dataclass(frozen=True)
class Started:
    process: subprocess.Popen[bytes]
    log: Path

    def end(self) -> tuple[int, str]:
        what = f"the container {self.log.stem}"
        code = wait_for_process(self.process, what, seconds=JOB_DEADLINE_SECONDS, details=self.log.read_text)
        return code, self.log.read_text()

    def succeed(self) -> str:
        code, said = self.end()
        assert code == 0, said[-4000:]
        return said

    def wait_for(self, ready: Callable[[], object], what: str) -> None:
        wait_until(
            ready,
            what,
            seconds=JOB_DEADLINE_SECONDS,
            interval=2,
            process=self.process,
            details=self.log.read_text,
        )
        assert self.process.poll() is None, self.log.read_text()[-4000:]


class Network:
    """Runs containers, which find each other by the names of their hosts."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._root, self._folder, self._bridge = root, folder, f"d{os.getpid()}"
        self._addresses: dict[str, str] = {}
        self._numbers = count()
        (folder / "layer").mkdir()
        (folder / "hosts").write_text("127.0.0.1 localhost\n")
        _ip(f"link add {self._bridge} up type bridge", f"address add {_NET}.1/24 dev {self._bridge}")

    def address(self, host: str, *aliases: str) -> str:
        """Of a host, which is created if it is new."""
        if host not in self._addresses:
            number, space = len(self._addresses) + 2, f"{self._bridge}-{host}"
            self._addresses[host] = f"{_NET}.{number}"
            _ip(
                f"netns add {space}",
                f"link add up master {self._bridge} type veth peer eth0 netns {space}",
                f"-n {space} address add {_NET}.{number}/24 dev eth0",
                f"-n {space} link set eth0 up",
                f"-n {space} link set lo up",
            )
            with (self._folder / "hosts").open("a") as hosts:
                print(self._addresses[host], host, *aliases, file=hosts)
        return self._addresses[host]

    def answers(self, host: str, port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((self.address(host), port)) == 0

    def volume(self, name: str) -> Path:
        (folder := self._folder / "volumes" / name).mkdir(parents=True, exist_ok=True)
        os.chown(folder, int(LAST["USER"]), -1)
        return folder

    def start(self, one: Container) -> Started:
        self.address(one.host)
        image = one.image.rpartition("/")[2].partition(":")[0]
        root, folder, environment = (
            (self._root, LAST["WORKDIR"], ENVIRONMENT)
            if image == "nextscale"
            else ("/", "/tmp", {"PATH": PATH})
        )
        command = ["ip", "netns", "exec", f"{self._bridge}-{one.host}", "sh", "-ec", _LAYER, root]
        command += ["--hostname", one.host, "--chdir", folder, *["--as-pid-1"] * (image == "nextscale")]
        command += ["--perms", "1777", "--size", str(one.shm_bytes), "--tmpfs", "/dev/shm"]
        own = {"/etc/hosts": self._folder / "hosts", "/etc/passwd": self._root / "etc/passwd", "/sys": "/sys"}
        for target, source in sorted((own | one.mounts).items()):
            command += ["--bind", source, target]
        command += ["setpriv", "--reuid", LAST["USER"], "--regid", LAST["USER"], "--clear-groups"]
        # Or other processes of this machine would starve Ray's.
        command += [
            "env",
            "-i",
            "RAY_worker_niceness=0",
            *map("=".join, (environment | one.environment).items()),
        ]
        command += [*(one.entrypoint or _ENTRYPOINTS[image]), *one.arguments]
        log = self._folder / f"{one.host}-{next(self._numbers)}.log"
        with log.open("wb") as stream:
            return Started(subprocess.Popen(command, cwd=self._folder, stdout=stream, stderr=stream), log)

    def start_ray(self, one: Container) -> Started:
        """On a busy machine Ray may give up; compose and KubeRay then start it again."""
        started = self.start(one)
        said = started.log.read_text
        wait_until(
            lambda: started.process.poll() is not None or "Ray runtime started" in said(),
            f"Ray on {one.host} to start or give up",
            seconds=JOB_DEADLINE_SECONDS,
            interval=0.3,
            details=said,
        )
        with suppress(subprocess.TimeoutExpired):
            started.process.wait(4)  # only now does it notice parts that have given up
        if "timed out" in said().lower():
            self.kill(one.host)
            return self.start_ray(one)
        assert started.process.poll() is None, said()
        return started

    def kill(self, host: str) -> None:
        def kill_remaining() -> list[str]:
            processes = output("ip", "netns", "pids", f"{self._bridge}-{host}").split()
            for process in processes:
                with suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)
            return processes

        wait_until(lambda: not kill_remaining(), f"all processes on {host} to exit")

    def close(self) -> None:
        for host in self._addresses:
            self.kill(host)
            _ip(f"netns delete {self._bridge}-{host}")
        _ip(f"link delete {self._bridge}")


def _ip(*commands: str) -> None:
    for command in commands:
        output("ip", *command.split())
