"""Check that a benchmark's files are present, and tell the user what to download if they are not."""

from __future__ import annotations

import shlex
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.benchmarks.settings import CanvasPromptSettings, PromptSettings
from nextscale.model.hub import is_hub_name

_REPOSITORIES = {
    "geneval": "djghosh13/geneval",
    "dpg": "TencentQQGYLab/ELLA",
    "wise": "PKU-YuanGroup/WISE",
    "prism": "rongyaofang/prism-bench",
    "imgedit": "PKU-YuanGroup/ImgEdit",
    "omnicontext": "VectorSpaceLab/OmniGen2",
    "gedit": "stepfun-ai/Step1X-Edit",
}
"""The official GitHub repository of each benchmark."""

DATASETS = {"omnicontext": "OmniGen2/OmniContext", "gedit": "stepfun-ai/GEdit-Bench"}
"""The Hugging Face dataset of each benchmark that has one."""


def require_downloaded(settings: PromptSettings | CanvasPromptSettings, with_dataset: bool = True) -> None:
    """Check that the repository and dataset folders of a benchmark exist and are not empty.

    Raises:
        UserError: a folder is missing or empty. The message says how to get it.
    """
    if isinstance(settings, CanvasPromptSettings):
        clones = {"gedit": settings.repository, "omnicontext": settings.subject_repository}
    else:
        clones = {settings.kind: settings.repository or ""}
    for kind, folder in clones.items():
        if kind in _REPOSITORIES and _is_missing(folder):
            fix = f"Run: git clone https://github.com/{_REPOSITORIES[kind]} {shlex.quote(folder)}"
            raise UserError(f"the repository of {kind} is not downloaded yet", folder, fix)
    dataset = settings.dataset if with_dataset else None
    if dataset is None or storage.is_remote(dataset) or not _is_missing(dataset):
        return
    if settings.kind == "editcanvas":
        fix = (
            "The paper's samples are not published; replace `dataset` with `make`, "
            "as in docs/reference/benchmarks.md"
        )
        raise UserError("the samples of editcanvas have not been built yet", dataset, fix)
    if settings.kind not in DATASETS or Path(dataset).expanduser().exists() or not is_hub_name(dataset):
        raise missing_dataset_error(settings.kind, dataset)


def missing_dataset_error(kind: str, dataset: str, why: str = "") -> UserError:
    """Build the error that says how to download a benchmark's missing dataset of input images."""
    fix = f"Download it as described at https://github.com/{_REPOSITORIES[kind]}"
    if kind in DATASETS:
        fix = f"Run `hf download {DATASETS[kind]} --repo-type dataset --local-dir DIR`, and use DIR"
    return UserError(f"the dataset of {kind} is not downloaded yet{why and f' ({why})'}", dataset, fix)


def _is_missing(folder: str) -> bool:
    path = Path(folder).expanduser()
    return not path.is_dir() or not any(path.iterdir())
