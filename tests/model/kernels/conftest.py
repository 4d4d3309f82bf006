"""Run this folder's programs, each of which changes torch for its whole process."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
import torch

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """`run(program, *arguments, **environment)` -> what it prints last, from JSON."""
    if not find_spec("triton") or not torch.version.cuda:
        pytest.skip("needs torch for CUDA")
    library, installed = tmp_path_factory.mktemp("kernels") / "one_device.so", Path(torch.__file__).parent
    options = ["-std=c++20", "-shared", "-fPIC", "-I", installed / "include", "-L", installed / "lib"]
    source = [HERE / "one_device.cpp", "-ltorch_cpu", "-lc10"]
    subprocess.run([os.environ.get("CXX", "g++"), *options, *source, "-o", library], check=True)

    def call(program, *arguments, **environment):
        environment |= {"PYTHONPATH": os.pathsep.join(sys.path), "CUDA_VISIBLE_DEVICES": ""}
        command = [sys.executable, HERE / program, library, *map(str, arguments)]
        return json.loads(subprocess.check_output(command, env=os.environ | environment).splitlines()[-1])

    return call
