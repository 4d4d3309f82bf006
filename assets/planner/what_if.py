"""This module runs simulations on a recipe's existing outputs. The results are cached, but are not assets."""

from __future__ import annotations

from collections.abc import Mapping

import dagster as dg

from nextscale.assets.home.history.ancestor_packs import find_ancestor_packs
from nextscale.assets.home.locate import find_drops, locate
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Manifest, find_manifest, fingerprint, input_hashes
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.pack.settings import Packing, PackSettings
from nextscale.jobs.plan.what_if.settings import ComparePackersSettings

PACKERS = "what_if/packers"


def compare_packers(
    project: Project,
    instance: dg.DagsterInstance,
    stage: str | None,
    ranks: int | None,
    packing: Mapping[str, float | None],
    report: Reporter,
) -> tuple[str, Manifest]:
    """Simulate every packing algorithm on a stage's tokens, or reuse the result of an identical simulation.

    Args:
        stage: a training stage of the recipe. None selects the last stage.
        ranks: the number of packs per training step. None uses the stage's own number.
        packing: overrides of the stage's packing settings. A value of None keeps the stage's setting.

    Returns:
        The folder of the result, and its manifest.

    Raises:
        UserError: the stage does not exist, its tokens are not finished, or nothing can be packed.
    """
    project = pin_listings(project)
    drops = find_drops(project, instance)
    place = locate(project, drops, f"packs/{stage or list(project.recipe.stages)[-1]}")
    pack = place.asset.settings(project.recipe, None)
    assert isinstance(pack, PackSettings)
    changed = {name: value for name, value in packing.items() if value is not None}
    own = Packing.model_validate(pack.packing.model_dump() | changed)
    settings = ComparePackersSettings(
        pack=pack.model_copy(update={"packing": own}),
        ranks=ranks or project.recipe.stages[pack.stage_name].packs_per_step,
    )
    values = as_compared(settings) | {"seed": project.recipe.seed}
    name = fingerprint(PACKERS, "1", values, input_hashes(place.inputs))
    spec = JobSpec(
        asset=PACKERS,
        fingerprint=name,
        seed=project.recipe.seed,
        inputs=place.inputs,
        ancestors=find_ancestor_packs(project, place),
        output=storage.join(project.home, PACKERS, pack.stage_name, name),
        settings=settings,
    )
    done = find_manifest(spec.output)
    return spec.output, done or project.launcher.run("nextscale.jobs.plan.what_if.packers:run", spec, report)
