"""Find the packs that a model has been trained on, through all its stages and continuations."""

from __future__ import annotations

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.history.removed_packs import locate_remains
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.jobs.pack.settings import PackSettings


def find_ancestor_packs(project: Project, place: Place) -> tuple[str, ...]:
    """Return the folders of the packs behind the trainings that an output depends on, newest first.

    These trainings are the output's inputs or, for packs, the `ancestors` in their settings. The result is
    empty unless the asset `reads_sides`.
    """
    if not place.asset.reads_sides:
        return ()
    settings = place.asset.settings(project.recipe, place.partition)
    named = settings.ancestors if isinstance(settings, PackSettings) else ()
    trainings = [storage.join(project.home, one) for one in named]
    trainings += [one for key, some in place.upstream.items() if key.startswith("training/") for one in some]
    found = []
    for training in trainings:  # The list grows with each training's own ancestors.
        if (origin := find_origin(project, training)) is None:
            continue
        inputs = [
            (key, storage.join(project.home, one)) for key, some in origin.inputs.items() for one in some
        ]
        earlier = [folder for key, folder in inputs if key.startswith("training/")]
        for packs in (folder for key, folder in inputs if key.startswith("packs/")):
            found += [one for one in (packs, locate_remains(packs)) if project.find_manifest(one)][:1]
            own = find_origin(project, packs)
            earlier += [
                storage.join(project.home, one) for one in (own and own.settings.get("ancestors")) or ()
            ]
        if resumed := origin.settings.get("stage", {}).get("resume_from"):
            earlier.append(f"{training.rpartition('/')[0]}/{resumed.partition('@')[0]}")
        trainings += [one for one in earlier if one not in trainings]
    return tuple(dict.fromkeys(found))
