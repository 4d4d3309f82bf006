"""A process that skips its last garbage collections ends silently, but keeps Python's own messages."""

import subprocess
import sys

import pytest

PROGRAM = """
import atexit, sys, triton
from nextscale.infra.system.quick_exit import skip_final_collections
atexit.register(lambda: print("the last message", file=sys.stderr))
skip_final_collections()
print("a message", file=sys.stderr)
"""


@pytest.mark.integration
def test_triton_reports_no_leaks():
    pytest.importorskip("triton")
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "a message\nthe last message\n")
