"""What is imported decides how quickly `import nextscale` and `generate` start."""

import subprocess
import sys

import pytest
from PIL import Image

import nextscale

SLOW = (
    "transformers",
    "torch._dynamo",
    "sympy",
    "matplotlib",
    "dagster",
    "ray",
    "nextscale.jobs.recipe",
)

PROGRAM = f"""
import sys

def loaded(*more):
    print("loaded:", *(name for name in (*{SLOW}, *more) if name in sys.modules))

import nextscale
loaded("torch", "pydantic", "numpy")
nextscale.load
loaded("torch", "nextscale.pipelines.cli")

from nextscale.jobs.common.fingerprints.shipped_models import shipped_models
from nextscale.pipelines.cli.main import main

names = [name for name in shipped_models() if not name.startswith(("emoji", "flowers", "unified"))]
for model in [[], *(["--model", name] for name in names)]:
    sys.argv[1:] = ["generate", "a", "-i", "in.png", "--mask", "in.png", "--prompt-kind=instruction", *model]
    assert main() == 0
loaded()
import nextscale.jobs.recipe
loaded()
"""


@pytest.mark.integration
def test_generating_with_a_shipped_model_loads_no_slow_library(tmp_path, monkeypatch):
    """Except `emoji`, whose text tokenizer needs transformers, and the photo models, which need diffusers."""
    Image.new("RGB", (8, 8), "white").save(tmp_path / "in.png")
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True)
    found = [line for line in done.stdout.splitlines() if line.startswith("loaded:")]
    assert found == [*["loaded:"] * 3, "loaded: nextscale.jobs.recipe"], done.stderr


def test_every_public_name_resolves_and_is_listed():
    assert [getattr(nextscale, name).__name__ for name in nextscale.__all__] == nextscale.__all__
    assert set(nextscale.__all__) <= set(dir(nextscale))
    assert not hasattr(nextscale, "Modle")
