"""A model in a home, of any recipe and release, with its recipe, its tokenizers and its checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST
from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.jobs.train.settings import steps_in

if TYPE_CHECKING:
    from nextscale.assets.home._history.stored import Stored
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace

_TRAINING, _JOINT, _DECODER = "training/", "tokenizer/joint", "tokenizer/decoder"
_SEMANTIC = "tokenizer/semantic"
_SHOWN_DIGITS = 8


@dataclass(frozen=True)
class StoredModel:
    """A training of the transformer that has finished or has a checkpoint."""

    workspace: Workspace
    stored: Stored
    checkpoints: Sequence[Stored]
    """Every training in the home, those of tokenizers included."""

    @property
    def place(self) -> Place:
        """Its folder, manifest and inputs."""
        return self.stored.place

    @property
    def stage(self) -> str:
        """The name of its stage."""
        return self.place.asset.key.removeprefix(_TRAINING)

    @property
    def name(self) -> str:
        """What commands call it."""
        return f"{self.stage}/{self.place.fingerprint[:_SHOWN_DIGITS]}"

    @cached_property
    def date(self) -> datetime:
        """When it finished, or wrote its last checkpoint."""
        if self.place.manifest:
            return storage.modified(storage.join(self.place.folder, MANIFEST))
        files = storage.list_files(storage.join(self.place.folder, "checkpoints"))
        return storage.modified(files[-1].uri)

    @cached_property
    def recipe(self) -> Recipe:
        """The recipe that trained it; if none was recorded, the home's, with what the model's files say."""
        from nextscale.pipelines.workspace._unrecorded import likely_recipe

        return self.stored.recipe or likely_recipe(self.workspace, self.place)

    @cached_property
    def joint(self) -> str:
        """The folder of the image tokenizer whose codes it was trained on.

        Raises:
            UserError: that folder was removed.
        """
        from nextscale.pipelines.workspace._unrecorded import nearest_tokenizer

        named = self.place.upstream.get(_JOINT, [])
        there = [one.place.folder for one in self._finished(_JOINT) if one.place.folder in named]
        if not there:
            fix = f"Restore {named[0] if named else 'checkpoints/tokenizer/joint'}"
            raise UserError("the image tokenizer that it was trained with is missing", self.name, fix)
        return there[0] if len(there) == 1 else nearest_tokenizer(self.place, there)

    @cached_property
    def decoder(self) -> str:
        """The folder of the best decoder of its codes: the larger one, once that is trained."""
        from nextscale.pipelines.workspace._unrecorded import have_same_codes

        for one in self._companions(_DECODER):
            if one.place.upstream[_JOINT] == [self.joint] or have_same_codes(one.place.folder, self.joint):
                return one.place.folder
        return self.joint

    @property
    def semantic(self) -> str | None:
        """The folder of the semantic encoder that its tokenizer was trained or imported with, if any."""
        joint = next(one.place for one in self.checkpoints if one.place.folder == self.joint)
        folders = joint.upstream.get(_SEMANTIC, [])
        if joint.asset.is_import:
            own = (one for one in self._finished(_SEMANTIC) if one.recipe == self.stored.recipe)
            folders = [one.place.folder for one in own]
        return folders[0] if len(folders) == 1 and storage.is_there(folders[0]) else None

    @property
    def refiner(self) -> Refiner | None:
        """The diffusion decoder of its codes, after the last of its trainings that is finished."""
        for one in (*self._companions("diffusion/upsampling"), *self._companions("diffusion/base")):
            if one.recipe and one.recipe.diffusion and (one.is_current or not self.stored.is_current):
                return Refiner(one.place.folder, one.recipe.diffusion.refinement)
        return None

    def trainings(self) -> list[StoredModel]:
        """The trainings that it continues, as far as they are known, then itself."""
        before = [
            replace(self, stored=one)
            for one in self.checkpoints
            if one.place.asset.group == "training" and [one.place.folder] in self.place.upstream.values()
        ]
        return [*(earlier for one in before for earlier in one.trainings()), self]

    def evaluation(self, name: str = "fixed_prompts") -> str | None:
        """The folder of its `evaluation/<stage>/<name>`, if it has one."""
        key = self.place.asset.key
        found = [
            one
            for one in self.workspace.stored(["checkpoints", f"evals/{self.stage}/{name}"])
            if one.place.asset.group == "evaluation" and one.place.upstream.get(key) == [self.place.folder]
        ]
        return max(found, key=lambda one: one.is_current).place.folder if found else None

    def documents(self) -> list[str]:
        """The folders of the curated documents that it may have read; none unless its recipe is current."""
        places = self.workspace.places() if self.stored.is_current else []
        return [place.folder for place in places if place.asset.tokens and place.manifest]

    def checkpoint(self, step: str) -> str:
        """The folder of its model after a step, or of the mean of several steps, such as `400+500`.

        Raises:
            UserError: there is no such checkpoint.
        """
        from nextscale.assets.execution.build import spec_of
        from nextscale.assets.home.project import Project
        from nextscale.jobs.models.load import load_transformer
        from nextscale.jobs.reinforce.policy import start_policy
        from nextscale.jobs.train.loop import task_of
        from nextscale.jobs.train.start import export, start_stage

        if not (steps := steps_in(step)):
            raise UserError(f"no step {step!r}", "--step", "Write a number, or several: 400+500")
        place = replace(self.place, upstream=self.place.upstream | {_JOINT: [self.joint]})
        spec = spec_of(place, Project(self.recipe, self.workspace.home))
        # A checkpoint lacks the weights that its stage does not train.
        if self.place.manifest:
            return export(spec, steps, lambda _: load_transformer(place.folder))
        return export(
            spec, steps, (lambda one: start_policy(task_of(one))) if self.stage == RL else start_stage
        )

    def _finished(self, key: str) -> list[Stored]:
        return [one for one in self.checkpoints if one.place.asset.key == key and one.place.manifest]

    def _companions(self, key: str) -> list[Stored]:
        """Trainings on the codes of its tokenizer: those of its own recipe first, then the current one's."""
        found = [one for one in self._finished(key) if self.joint in one.place.upstream.get(_JOINT, ())]
        return sorted(found, key=lambda one: (one.recipe != self.stored.recipe, not one.is_current))
