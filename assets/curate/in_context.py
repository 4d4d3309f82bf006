"""This module declares the assets for in-context editing: the training documents and their evaluation.

Each document shows example pairs of an edit, followed by a query image to which the model applies it.
"""

from __future__ import annotations

from nextscale.assets.checks import DECODABLE, DOCUMENTS, UNIQUE_IDS, Check, Published, Verdict, no_problems
from nextscale.assets.evaluate.metrics import _lineage
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.jobs.evaluate.settings import InContextSettings
from nextscale.jobs.recipe import Recipe

_COMPOSED = "in_context/composed"


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the asset that composes in-context documents from edits, or an empty list if they are off."""
    edit = recipe.curation.edit
    if edit is None or edit.in_context is None:
        return []
    return [
        stage(
            _COMPOSED,
            "curate.edit.in_context",
            ("edit/mixed",),
            edit.in_context,
            "Documents of example pairs followed by a query, from edits of one task.",
            (UNIQUE_IDS, _FORM, DECODABLE, DOCUMENTS),
            partitioning="none",
            family="edit",
            thresholds={"queries": True},
            tokens="in_context",
        )
    ]


def evaluations(recipe: Recipe, name: str) -> list[JobAsset]:
    """Return the asset that evaluates in-context editing after the training `name`, or an empty list.

    The evaluation does not require that the model was trained on in-context documents.
    """
    edit = recipe.curation.edit
    if not (edit and edit.in_context and edit.in_context.queries and name in recipe.evaluation.stages):
        return []
    settings = InContextSettings(
        queries=edit.in_context.queries,
        held_out=min((recipe.stages[one].packing.held_out for one in _lineage(recipe, name)), default=0.0),
        sampling=recipe.evaluation.sampling,
        level=recipe.levels[recipe.training(name).level],
        model=recipe.model,
    )
    return [
        JobAsset(
            key=f"evaluation/{name}/in_context",
            group="evaluation",
            job="nextscale.jobs.evaluate.in_context:run",
            area=f"evals/{name}/in_context",
            inputs=(f"training/{name}", "tokenizer/decoder", _COMPOSED),
            settings=lambda _recipe, _: settings,
            description=f"In-context editing after stage {name}: can the model infer an edit from examples?",
            reads_sides=True,
            checks=(_CONTROLLED,),
            resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
        )
    ]


def _form(output: Published) -> Verdict:
    wanted = 2 * (output.settings.examples + 1)
    problems, number = [], 0
    for number, (_, name, document) in enumerate(output.documents(), 1):  # noqa: B007
        segments = document["segments"]
        if (images := sum(one["kind"] == "image" for one in segments)) != wanted:
            problems.append(f"{name} has {images} images, not {wanted}")
        if [one["loss"] for one in segments] != [False] * (len(segments) - 1) + [True]:
            problems.append(f"{name} must have a loss on its last image only")
    return no_problems(problems, f"{number} documents of {wanted} images", documents=number)


def _check_has_control(output: Published) -> Verdict:
    found = output.manifest.metadata
    if not found["queries"]:
        return Verdict(False, "no query is held out. Use more edits, or raise the stages' packing.held_out")
    if "nearer" not in found:
        return Verdict(False, "all documents show the same edit, so there is no control. Add other tasks")
    why = f"{found['nearer']:.0%} of {found['queries']} results are better with their own examples"
    return Verdict(True, f"{why}; chance is 50%", {"nearer": found["nearer"]})


_FORM = Check("learns_the_result", "Every document has examples, and a loss on its last image only.", _form)
_CONTROLLED = Check(
    "has_control",
    "There are held-out queries, and examples of another edit as a control.",
    _check_has_control,
    blocks=False,
)
