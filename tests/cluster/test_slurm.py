"""The batch script on a real Slurm with two nodes: a job that runs out of time goes on to the same bytes."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from tests.cluster.hosts import ADDRESS, Hosts
from tests.cluster.test_cluster import LAST, RECIPE, hashes, say, trains
from tests.pipelines.test_scheduling import COMMAND
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_process, wait_until

pytestmark = pytest.mark.cluster

SCRIPT = Path(__file__).parents[2] / "infra/deploy/slurm.sbatch"
NODES = ("worker1", "worker2")
RUN = [*RECIPE, "--set=sources.t2i.count=200", f"--select={LAST}"]
CONFIGURATION = """\
ClusterName=test
SlurmctldHost=head({head})
AuthInfo=socket={folder}/munge.socket,cred_expire=10
StateSaveLocation={folder}/state
SlurmctldPidFile={folder}/head.pid
SlurmdSpoolDir={folder}/%n
SlurmdPidFile={folder}/%n.pid
ProctrackType=proctrack/linuxproc
SchedulerParameters=sched_interval=2
MpiDefault=none
SlurmdParameters=config_overrides
KillWait=5
NodeName=worker1 NodeAddr={worker1} CPUs=2
NodeName=worker2 NodeAddr={worker2} CPUs=2
PartitionName=all Nodes=ALL Default=YES
"""


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    if os.getuid() or not all(map(shutil.which, ("ip", "munged", "slurmctld", "slurmd", "sbatch"))):
        pytest.fail("this test needs root, iproute2, munge, slurmctld, slurmd and slurm-client")
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        folder = Path(name)
        (folder / "slurm.conf").write_text(CONFIGURATION.format(folder=folder, **ADDRESS))
        (folder / "hosts").write_text(
            "127.0.0.1 localhost\n" + "".join(f"{a} {n}\n" for n, a in ADDRESS.items())
        )
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")  # unused, but not looked for then
        (folder / "key").write_bytes(os.urandom(32))
        monkeypatch.setenv("SLURM_CONF", str(folder / "slurm.conf"))
        hosts, servers = Hosts(folder, tmp_path), []
        munge = "munged -f --key-file=$PWD/key --socket=$PWD/munge.socket --pid-file=$PWD/pid --syslog"
        commands = {"head": f"{munge} --seed-file=$PWD/seed; exec slurmctld -D"} | dict.fromkeys(
            NODES, "exec slurmd -D"
        )
        read_log = (tmp_path / "head.log").read_text
        try:
            hosts.wire()
            for host, command in commands.items():
                script = f"hostname {host}; mount --bind hosts /etc/hosts; {command}"
                with (tmp_path / f"{host}.log").open("wb") as log:
                    inside = [*hosts.enter(host), "unshare", "--uts", "sh", "-ec", script]
                    servers.append(subprocess.Popen(inside, cwd=folder, stdout=log, stderr=log))
                wait_until((folder / "munge.socket").exists, "munge to start", details=read_log)
            wait_until(
                lambda: ask("sinfo", "-ho", "%D %t") == "2 idle",
                "two idle nodes",
                interval=0.3,
                details=read_log,
            )
            yield hosts
        finally:
            hosts.remove()
            for server in servers:
                wait_for_process(server, "a killed Slurm daemon")


def ask(*command):
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()


def test_a_job_is_requeued_before_its_time_limit_and_resumes(slurm, tmp_path):
    home, log = tmp_path / "a home", tmp_path / "job.log"
    path = f"PATH={Path(COMMAND).parent}:{os.environ['PATH']}"
    job = ask(
        "env", path, "sbatch", "--parsable", "--nodes=2", f"--output={log}", SCRIPT, *RUN, f"--home={home}"
    )

    def wait(what, happened):
        def has_ended():
            return ask("squeue", "-ho", "%T", "--states=all", "-j", job) in ("COMPLETED", "FAILED", "TIMEOUT")

        wait_until(
            lambda: happened() or has_ended(),
            f"the moment when {what}",
            seconds=JOB_DEADLINE_SECONDS,
            interval=0.3,
            details=lambda: log.read_text()[-3000:],
        )
        assert happened(), log.read_text()[-3000:]
        say(what)

    wait(
        "training has a checkpoint",
        lambda: any(home.glob("checkpoints/alignment/*/*/step-*/rank-00001.json")),
    )
    assert any(trains(slurm, node) for node in NODES)
    ask("scancel", "--batch", "--signal=USR1", job)  # what Slurm sends two minutes before the limit
    wait("the job has started again", lambda: "start 2" in log.read_text())
    wait("it has ended", lambda: ask("squeue", "-ho", "%T", "--states=all", "-j", job) == "COMPLETED")
    again = log.read_text().partition("start 2")[2]
    assert "Ray runs on 2 nodes" in again
    assert f"continuing {LAST} from step" in again
    wait_until(lambda: not any(trains(slurm, node) for node in NODES), "the workers to exit", interval=0.3)

    subprocess.run([COMMAND, "run", *RUN, f"--home={tmp_path / 'alone'}"], check=True, capture_output=True)
    assert hashes(home) == hashes(tmp_path / "alone")
