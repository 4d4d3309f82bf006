"""The wheel of `nextscale-model` generates the same pixels as the full package, without its dependencies."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder
from PIL import Image

import nextscale
from nextscale.pipelines.cli.export import export

pytestmark = pytest.mark.integration

_PROGRAM = """
import sys
sys.modules.update(dict.fromkeys(["ray", "dagster", "deepspeed", "pyarrow", "cv2", "matplotlib", "chardet"]))
sys.path.insert(0, "site")
{imports}
assert nextscale.__path__[0].endswith("site/nextscale") and not hasattr(nextscale, "Project")
nextscale.load("builtin").generate("a red circle", seed=3)[0].save("loaded.png")
AutoModel.from_pretrained("model").generate("a red circle", seed=3)[0].save("auto.png")
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("small")
    (wheel,) = WheelBuilder(str(Path(__file__).parents[3] / "model")).build(
        directory=str(folder), versions=["standard"]
    )
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder / "site")
    export(folder / "model", model="builtin")
    return folder


def test_it_has_only_the_two_lowest_layers(folder):
    assert {one.name for one in (folder / "site/nextscale").iterdir() if one.is_dir()} == {"infra", "model"}


@pytest.mark.parametrize("step", [1, -1], ids=["nextscale first", "transformers first"])
def test_it_gives_the_pixels_of_the_full_package(folder, step):
    imports = "\n".join(["import nextscale", "from transformers import AutoModel"][::step])
    subprocess.run(
        [sys.executable, "-c", _PROGRAM.format(imports=imports)], cwd=folder, check=True, timeout=600
    )
    (wanted,) = nextscale.load("builtin").generate("a red circle", seed=3)
    for name in ("loaded.png", "auto.png"):
        assert Image.open(folder / name).tobytes() == wanted.tobytes()
