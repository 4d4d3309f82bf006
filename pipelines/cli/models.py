"""Implement `nextscale models`, which lists every model in a home, from any recipe."""

from __future__ import annotations

import json
import shlex
from typing import TYPE_CHECKING, Any

from nextscale.infra.system.terminal_text import printable
from nextscale.model.exports.shipped_models import shipped_models
from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.models.stored_model import StoredModel


def models(home: HomeOption = None, as_json: JsonOption = False) -> None:
    """List the models that were trained in a home, and the models that come with nextscale.

    The table has each model's recipe, state, step and date, with the newest model last. A `fresh` model
    belongs to the current recipe. So does an `outdated` model, but older code trained it. A `stale` model
    belongs to an earlier recipe or to earlier data, and may well be the better one. A `trial` ran beside the
    recipe; `--json` gives it the state `stale`, and `trial: true`. `best` marks the lowest held-out loss
    among the trainings on the same packs. `current` marks the model that commands use if you name none,
    and `nextscale adopt` makes another model current. `nextscale label` names, annotates or pins a model.

    You can use a model in any state by its name. Append `@500` for the checkpoint of that step, or `@best`
    for the checkpoint with the lowest held-out loss. For example, in the demo's home:

    - `nextscale generate "a red circle" --model pretrain_256/4f0c2a19`; also `serve`, `evaluate`, `export`
    - `nextscale continue --model pretrain_256/4f0c2a19 --steps 500`
    - `nextscale run --set stages.STAGE.start_from=pretrain_256/4f0c2a19`
    - `nextscale trace pretrain_256/4f0c2a19`; also `compare` and `clean`
    """
    from rich.markup import escape

    from nextscale.assets.home.failed_checks import read_failed_checks
    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.workspace.home import resume, was_begun
    from nextscale.pipelines.workspace.models.current import find_current_model
    from nextscale.pipelines.workspace.models.experiments import is_experiment
    from nextscale.pipelines.workspace.models.ranking import find_best
    from nextscale.pipelines.workspace.models.resolve import stored_models

    shipped = f"shipped with nextscale: {', '.join(shipped_models())}"
    if home is None and not as_json and not was_begun(home):
        print(f"nothing has been run in this home yet; {shipped}")
        return
    workspace = resume(home)
    found = stored_models(workspace)
    best = find_best(found)
    current, failed = find_current_model(found), read_failed_checks(workspace.home)
    rows: list[dict[str, Any]] = [
        _describe(model)
        | {"best": model.place.folder in best, "current": model is current, "trial": is_experiment(model)}
        | {"failed_checks": list(failed.get(model.place.folder, ()))}
        for model in found
    ]
    if as_json:
        print(json.dumps({"home": workspace.home, "models": rows, "shipped": list(shipped_models())}))
        return
    if not rows:
        print(f"no model yet; train one with: nextscale run --home {shlex.quote(workspace.home)}\n{shipped}")
        return
    table = start_table(("model", "recipe", "state"), ("step",), ("date", "checkpoints"))
    for model, row in zip(found, rows, strict=True):
        marks = {
            "unfinished": not row["finished"],
            **{f"failed {name}": True for name in row["failed_checks"]},
            **{key: row[key] for key in ("current", "best", "pinned")},
        }
        table.add_row(
            escape(printable(f"{row['model']} {row['name']}".strip())),
            escape(row["recipe"] or "unknown"),
            ", ".join(
                [
                    "trial" if row["trial"] else row["state"],
                    *(mark for mark, applies in marks.items() if applies),
                ]
            ),
            f"{row['step']:,}",
            f"{model.date.astimezone():%Y-%m-%d %H:%M}",
            " ".join(map(str, row["checkpoints"])),
        )
    make_console().print(table)
    print(shipped)


def _describe(model: StoredModel) -> dict[str, Any]:
    from nextscale.assets.home.history.recipes import archived_uri, is_archived, recipe_id

    place, recipe, home = model.place, model.stored.recipe, model.workspace.home
    steps = model.steps
    return {
        "model": model.name,
        "stage": model.stage,
        "recipe": recipe.name if recipe else None,
        "recipe_file": archived_uri(home, recipe_id(recipe))
        if recipe and is_archived(home, recipe)
        else None,
        "state": "stale" if not model.stored.is_current else "outdated" if place.is_outdated else "fresh",
        "finished": place.manifest is not None,
        "step": place.manifest.metadata["steps"] if place.manifest else max(steps, default=0),
        "checkpoints": steps,
        "date": model.date.isoformat(timespec="seconds"),
        "folder": place.folder,
        **model.label.model_dump(),
    }
