"""Generate images and text with next-scale transformers, and train them: see docs/guide/python.md.

    model = nextscale.load("builtin")
    images = model.generate("a red circle", seed=0)

`load` returns a `Model` for generation, and `Project` runs the data and training pipeline. The subpackages
are the top-level folders of the repository: `infra`, `model`, `jobs`, `assets` and `pipelines`. Each imports
only from those before it in this list. The package `nextscale-model` has only the first two.
"""

import os
from importlib import import_module
from typing import TYPE_CHECKING

__version__ = "0.10.0"

# A wheel has the subpackages in this folder; a checkout has them two levels up.
if not os.path.isdir(os.path.join(__path__[0], "model")):
    __path__.append(os.path.dirname(os.path.dirname(os.path.realpath(__path__[0]))))

# OpenMP threads wait for each other a thousand times a second. By default they spin for milliseconds before
# they sleep. If another process is busy, that spinning keeps the awaited thread off its core. GNU OpenMP,
# which comes with torch, reads this variable when torch is loaded.
if "OMP_WAIT_POLICY" not in os.environ:
    os.environ.setdefault("GOMP_SPINCOUNT", "1000")
# The threads of NumPy's OpenBLAS spin for 2**26 cycles by default, after loading and after every product.
os.environ.setdefault("OPENBLAS_THREAD_TIMEOUT", "16")

# Libraries read these variables when they load, and nextscale's modules load them only after this line.
os.environ.update(import_module("nextscale.infra.system.telemetry").list_opt_outs())

import_module("nextscale.model.auto.registration").register_on_import()

_HAS_PIPELINE = os.path.isdir(os.path.join(__path__[-1], "pipelines"))

# The public names are imported on first use, because importing torch and Dagster takes seconds.
_MODULES = {
    "Model": "model.inference.model",
    "Options": "model.inference.options",
    "Pack": "jobs.train.dataset",
    "PackDataset": "jobs.train.dataset",
    "Project": "pipelines.api.project",
    "RunResult": "pipelines.api.build",
    "UserError": "infra.errors",
    "load": "pipelines.api.load" if _HAS_PIPELINE else "model.inference.load",
}
__all__ = ["Model", "Options", "Pack", "PackDataset", "Project", "RunResult", "UserError", "load"]

if TYPE_CHECKING:
    from nextscale.infra.errors import UserError
    from nextscale.jobs.train.dataset import Pack, PackDataset
    from nextscale.model.inference.model import Model
    from nextscale.model.inference.options import Options
    from nextscale.pipelines.api.build import RunResult
    from nextscale.pipelines.api.load import load
    from nextscale.pipelines.api.project import Project
else:

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module 'nextscale' has no attribute {name!r}")
        if not _HAS_PIPELINE and _MODULES[name].startswith(("jobs", "pipelines")):
            raise AttributeError(f"nextscale.{name} needs the package nextscale, in place of nextscale-model")
        return getattr(import_module(f"nextscale.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
