"""Define `RunRequest`, which holds the user's choices for one run, and store it for each training.

The command line, the Python API, the web UI's queue and Dagster's launchpad each resolve a recipe and build
a `RunRequest`. A training's request is stored as `recipes/requests/<stage>/<fingerprint>.json` when its job
starts, so that `nextscale continue` can make the same request again.

A request holds no settings. A stored request may come from someone else, and a setting can name code.
"""

from __future__ import annotations

from typing import Literal

from pydantic import BaseModel, ValidationError

from nextscale.assets.graph import job_assets
from nextscale.assets.planner.grouping import stage_of
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.recipe import Recipe

Adoption = Literal["at_start", "on_success", "never"]

ADOPTION_FLAGS: dict[Adoption, str] = {"on_success": "--adopt", "never": "--experiment"}

_FORMAT = 1


class RunRequest(BaseModel, frozen=True, extra="forbid"):
    """The choices for one run of a resolved recipe."""

    select: str | None = None
    """The assets to build with their inputs, as for `--select`. None selects all assets."""
    rebuild: str | None = None
    """The assets to recompute if they are outdated or frozen, as for `--rebuild`."""
    name: str = ""
    """The name for the last selected training, unless that training has a name already."""
    note: str = ""
    adopts: Adoption = "at_start"
    """The moment at which the recipe becomes the home's. With `never`, the run is a trial."""

    def format_options(self) -> list[str]:
        """Return the options with which `nextscale run` builds this request."""
        texts = self.model_dump(exclude={"adopts"}, exclude_defaults=True)
        flags = [ADOPTION_FLAGS[self.adopts]] if self.adopts in ADOPTION_FLAGS else []
        return [*flags, *(f"--{key}={text}" for key, text in texts.items())]


class _File(BaseModel, extra="forbid"):
    format: int = _FORMAT
    request: RunRequest


def choose_adoption(experiment: bool, adopt: bool, default: Adoption = "at_start") -> Adoption:
    """Convert the flags `--experiment` and `--adopt` into the value of `RunRequest.adopts`."""
    return "on_success" if adopt else "never" if experiment else default


def select_stage(recipe: Recipe, stage: str, evaluates: bool = True) -> str:
    """Return the selection of a stage's packs, training and evaluations, without its benchmarks.

    The evaluations are left out unless `evaluates` is true.
    """
    left_out = ["benchmarks"] if evaluates else ["benchmarks", "evaluation"]
    own = (one for one in job_assets(recipe) if stage_of(one) == stage and one.group not in left_out)
    return ",".join(one.key for one in own)


def store_request(home: str, run: str, request: RunRequest) -> None:
    """Store the request that starts or resumes the training `run`, which is `<stage>/<fingerprint>`."""
    storage.publish_bytes(_locate(home, run), _File(request=request).model_dump_json(indent=1).encode())


def read_request(home: str, run: str) -> RunRequest | None:
    """Return the request that last started the training `run`, or None if the home has no record of it.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    if (data := storage.find_bytes(uri := _locate(home, run))) is None:
        return None
    try:
        return _File.model_validate_json(require_json_format(data, _FORMAT, "the request", uri)).request
    except ValidationError as error:
        what = f"not the request of a training ({error.errors()[0]['msg']})"
        raise UserError(what, uri, "Remove the file") from error


def is_trial(home: str, run: str) -> bool:
    """Return whether the training `run` was last started by a request that leaves the home's recipe alone."""
    request = read_request(home, run)
    return request is not None and request.adopts == "never"


def _locate(home: str, run: str) -> str:
    return storage.join(home, "recipes/requests", f"{run}.json")
