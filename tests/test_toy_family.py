"""A new family works everywhere with only its own files, a record class and one line that registers it.

The family in `toy_family/` is added to a copy of the package, exactly as a contributor would add it.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT, TOY = Path(__file__).parents[1], Path(__file__).with_name("toy_family")

RECORD = """\
@dataclass(frozen=True)
class ComicRecord(Selectable):
    source: str
    text: str | None = None
    images: tuple[bytes, ...] = ()
    reason: str | None = None
    detail: str | None = None

_TYPES_BY_KIND["comic"] = ComicRecord
"""


def insert_before(file, marker, text):
    before, after = file.read_text().split(marker)
    file.write_text(before + text + marker + after)


@pytest.mark.chaos
def test_a_toy_family_is_curated_corrected_forgotten_packed_exported_and_shown(tmp_path):
    for folder in ("src", "infra", "jobs", "assets", "pipelines"):
        shutil.copytree(ROOT / folder, tmp_path / "code" / folder)
    (tmp_path / "code/model").symlink_to(ROOT / "model")
    for folder in ("jobs", "assets"):
        shutil.copytree(TOY / folder, tmp_path / "code" / folder, dirs_exist_ok=True)
    insert_before(tmp_path / "code/jobs/ingest/sources/__init__.py", "RECORD_TYPES = ", RECORD)
    insert_before(tmp_path / "code/infra/families.py", ')\n"""The names of all families', '"comic",')
    for script in ("drive.py", "plugins.py"):
        shutil.copy(TOY / script, tmp_path)

    # The tests' shared workers have already imported the package without the toy family.
    environment = {k: v for k, v in os.environ.items() if k not in ("TESTS_LAUNCHER", "RAY_ADDRESS")}
    path = os.pathsep.join([str(tmp_path / "code/src"), os.environ["PYTHONPATH"]])
    environment |= {"PYTHONPATH": path, "XDG_STATE_HOME": str(tmp_path / "state")}
    subprocess.run([sys.executable, "drive.py"], cwd=tmp_path, env=environment, check=True)
