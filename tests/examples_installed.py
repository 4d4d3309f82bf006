"""The example package, installed as a user would have it, without a network."""

from __future__ import annotations

from pathlib import Path
from zipfile import ZipFile

from hatchling.builders.wheel import WheelBuilder

PACKAGE = Path(__file__).parents[1] / "examples" / "my_plugins"


def install(target: Path) -> Path:
    """Build its wheel and unpack it into a folder, as `pip install --target` does; put that on the path."""
    (wheel,) = WheelBuilder(str(PACKAGE)).build(
        directory=str(target.with_name("dist")), versions=["standard"]
    )
    with ZipFile(wheel) as files:
        files.extractall(target)
    return target
