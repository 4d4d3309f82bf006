"""Importing nextscale turns off the reports of its dependencies."""

import json
import os
import subprocess
import sys
from pathlib import Path

from nextscale.infra.system.telemetry import OPT_OUTS


def test_a_library_finds_its_reports_off_unless_the_user_has_asked_for_them(tmp_path):
    (tmp_path / "onnxruntime.py").write_text("import json, os\nprint(json.dumps(dict(os.environ)))")
    plain = {name: value for name, value in os.environ.items() if name not in OPT_OUTS}
    done = subprocess.run(
        [sys.executable, "-c", "import nextscale, onnxruntime"],
        cwd=tmp_path,  # The stand-in in this folder hides the real library.
        env=plain | {"VLLM_NO_USAGE_STATS": "0", "ORT_DISABLE_TELEMETRY": "", "PYTHONSAFEPATH": ""},
        capture_output=True,
        check=True,
    )
    seen = json.loads(done.stdout)
    assert {name: seen[name] for name in OPT_OUTS} == OPT_OUTS | {"VLLM_NO_USAGE_STATS": "0"}
    assert seen["ORT_DISABLE_TELEMETRY"] == "1"


def test_the_manual_lists_every_variable():
    page = (Path(__file__).parents[3] / "docs/reference/safety.md").read_text()
    assert [name for name, value in OPT_OUTS.items() if f"`{name}={value}`" not in page] == []
