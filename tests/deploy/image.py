"""Run the Dockerfile's steps in a bare Debian root, without a container engine."""

from __future__ import annotations

import os
import re
import shlex
import ssl
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
DEPLOY = REPOSITORY / "infra/deploy"

STEPS = re.findall(r"^([A-Z]+) (.*)", (DEPLOY / "Dockerfile").read_text().replace("\\\n", ""), re.MULTILINE)
LAST = dict(STEPS)
ENVIRONMENT = dict(pair.split("=") for word, rest in STEPS if word == "ENV" for pair in shlex.split(rest))


def output(*command: str | Path, text: str | None = None, **variables: str) -> str:
    """What a command prints; it must succeed."""
    done = subprocess.run(command, input=text, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout


def build(root: Path) -> None:
    folder, environment = "/", ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root"]
    for word, rest in STEPS:
        print(word, " ".join(rest.split())[:100], flush=True)
        if word == "FROM":
            output("mmdebstrap", "--variant=minbase", rest.rpartition("-")[2], root)
            # Python's official image is Debian with a Python in /usr/local. Ours stands in for that one.
            output("cp", "-a", "--remove-destination", f"{sys.base_prefix}/.", root / "usr/local")
        elif word == "ENV":
            environment += shlex.split(rest)
        elif word == "WORKDIR":
            folder = rest
            (root / folder[1:]).mkdir(exist_ok=True)
        elif word == "COPY":
            *sources, target = rest.split()
            if sources == ["."]:
                sources = re.findall("^!(.*)", (REPOSITORY / ".dockerignore").read_text(), re.MULTILINE)
            output("env", "-C", REPOSITORY, "cp", "-a", "--parents", *sources, root / folder[1:] / target)
        elif word == "RUN":
            _run(root, folder, environment, rest)
        else:
            assert word in ("USER", "ENTRYPOINT", "CMD")


def _run(root: Path, folder: str, environment: list[str], script: str) -> None:
    """With this machine's network, the authorities that it trusts, and its cache of uv."""
    options = ["--dev-bind", str(root), "/", "--dev", "/dev", "--proc", "/proc", "--chdir", folder]
    for path in ("/etc/hosts", "/etc/resolv.conf"):
        options += ["--ro-bind", path, path]
    options += ["--ro-bind", ssl.get_default_verify_paths().cafile, "/run/trusted"]
    if cache := re.match(r"--mount=type=cache,target=(\S+)", script):
        options += ["--bind", output("uv", "cache", "dir").strip(), cache[1]]
        script = script[cache.end() :]
    trust = ["SSL_CERT_FILE=/run/trusted", "PIP_CERT=/run/trusted"]
    output("bwrap", *options, "env", "-i", *environment, *trust, "sh", "-c", script)
