"""A model in a home, of any recipe and release, with its recipe, its tokenizers and its checkpoints."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, TypeVar

from pydantic import BaseModel

from nextscale.infra import storage
from nextscale.infra.document import TextSegment
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST, read_table
from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.fingerprints.pins import pinned, revisions
from nextscale.jobs.fingerprints.places import map_places
from nextscale.jobs.models.exported import Exported, words_in
from nextscale.jobs.models.resolve import exported_with
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.jobs.serve.settings import Trained
from nextscale.jobs.sources.settings import Drawn, SceneTextsSource
from nextscale.jobs.train.checkpoint_files import files_by_step, is_finished
from nextscale.jobs.train.progress import read_progress
from nextscale.jobs.train.settings import BEST, steps_in
from nextscale.jobs.train.so_far import export_folder, name_of, sampled_steps, samples_at, training_of
from nextscale.pipelines.compat.unrecorded_models import have_same_codes, likely_recipe, nearest_tokenizer

if TYPE_CHECKING:
    from nextscale.assets.home.history.stored import Stored
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace

S = TypeVar("S", bound=BaseModel)

_TRAINING, _JOINT, _DECODER = "training/", "tokenizer/joint", "tokenizer/decoder"
_SEMANTIC = "tokenizer/semantic"


@dataclass(frozen=True)
class StoredModel:
    """A training of the transformer that has finished or has a checkpoint, as a `Description`."""

    workspace: Workspace
    stored: Stored
    checkpoints: Sequence[Stored]
    """Every training in the home, those of tokenizers included."""
    step: tuple[int, ...] = ()
    """If it stands for a checkpoint: its step, or those of several that are averaged."""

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
        return f"{name_of(self.place.folder)}@{'+'.join(map(str, self.step))}".rstrip("@")

    @property
    def parts(self) -> dict[str, str]:
        """The folder of each part that an export of it has."""
        parts = {"transformer": self.weights, "joint": self.joint, "decoder": self.decoder}
        optional = {"semantic": self.semantic, "diffusion": self.refiner.weights if self.refiner else None}
        return parts | {name: folder for name, folder in optional.items() if folder}

    @property
    def trained(self) -> Trained:
        """What generating needs. Unlike `settings`, it reads neither the base nor any documents."""
        found = of_stage(pinned(self.workspace.home, self.recipe), self.stage, self.weights, self.decoder)
        return replace(found, refiner=self.refiner)

    @cached_property
    def settings(self) -> Exported:
        """Those of an export of it; what its recipe does not say is taken from its base."""
        from nextscale.jobs.evaluate.model_card import read_training

        recipe, refiner = self.with_commits(self.recipe), self.refiner
        earlier, sampling = exported_with(self.base), recipe.evaluation.sampling
        cards = [one.recipe.card for one in self.trainings()]
        return Exported(
            level=recipe.training(self.stage).level,
            levels=(earlier.levels if earlier else {}) | recipe.levels,
            text_tokenizer=recipe.model.text_tokenizer,
            sampling=earlier.sampling if earlier and sampling == Evaluation().sampling else sampling,
            refinement=self.with_commits(refiner.refinement) if refiner else None,
            words=_words(recipe, self.documents(), earlier),
            prompts=recipe.card.prompts if recipe.card else None,
            families=recipe.families_up_to(self.stage),
            credits=list(dict.fromkeys(credit for one in (earlier, *cards) if one for credit in one.credits)),
            trainings=[
                *(earlier.trainings if earlier else []),
                *(read_training(one.place.folder, max(one.step, default=None)) for one in self.trainings()),
            ],
        )

    @property
    def base(self) -> str | None:
        """The model from outside the recipe that its first training started from."""
        first = self.trainings()[0]
        recipe = first.with_commits(first.recipe)
        named = recipe.training(first.stage).start_from if first.stage in recipe.trainings else None
        return named or recipe.model.pretrained

    def with_commits(self, settings: S) -> S:
        """Settings that name each model on the hub as `owner/name@commit`, with the home's commit."""
        known = revisions(self.workspace.home, settings)
        return map_places(settings, str, lambda n: f"{n.partition('@')[0]}@{known[n]}" if n in known else n)

    @cached_property
    def steps(self) -> list[int]:
        """Those of which it has a checkpoint, in order."""
        folder = self.place.folder
        return [step for step, names in files_by_step(folder).items() if is_finished(folder, step, names)]

    @property
    def length(self) -> int:
        """The steps of its whole training; if that has not finished and they are unknown, those done."""
        if self.place.manifest:
            return int(self.place.manifest.metadata["steps"])
        progress = read_progress(self.place.folder)
        return (progress and progress.steps) or max(self.steps, default=0)

    def at(self, step: str) -> StoredModel:
        """Its checkpoint of a step, the mean of several (`400+500`), or the `best` one.

        Raises:
            UserError: the text is none of these, or no checkpoint has a held-out loss.
        """
        if not (steps := steps_in(step)):
            raise UserError(f"no step {step!r}", "--step", "Write a number, several (400+500), or best")
        if steps == (BEST,):
            from nextscale.jobs.train.checkpoints import best_step  # loads torch

            steps = (best_step(self.place.folder),)
        return replace(self, step=steps)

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
        return self.stored.recipe or likely_recipe(self.workspace, self.place)

    @cached_property
    def joint(self) -> str:
        """The folder of the image tokenizer whose codes it was trained on.

        Raises:
            UserError: that folder was removed.
        """
        named = self.place.upstream.get(_JOINT, [])
        there = [one.place.folder for one in self._finished(_JOINT) if one.place.folder in named]
        if not there:
            fix = f"Restore {named[0] if named else 'checkpoints/tokenizer/joint'}"
            raise UserError("the image tokenizer that it was trained with is missing", self.name, fix)
        return there[0] if len(there) == 1 else nearest_tokenizer(self.place, there)

    @cached_property
    def decoder(self) -> str:
        """The folder of the best decoder of its codes: the larger one, once that is trained."""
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
        started = training_of(self.start_from)[1] or steps_in((self.start_from or "").partition("@")[2])
        before = [
            replace(self, stored=one, step=())
            for one in self.checkpoints
            if one.place.asset.group == "training" and [one.place.folder] in self.place.upstream.values()
        ]
        before = [one.at("best") if started == (BEST,) else replace(one, step=started) for one in before]
        return [*(earlier for one in before for earlier in one.trainings()), self]

    @property
    def start_from(self) -> str | None:
        """What its recipe says that it starts from, instead of the stage before or `model.pretrained`."""
        return self.recipe.training(self.stage).start_from if self.stage in self.recipe.trainings else None

    def needs(self) -> list[str]:
        """Its own folder, and those that it generates with besides its inputs."""
        found = [self.place.folder]
        with suppress(UserError):  # its tokenizer is missing
            found += filter(
                None, [self.decoder, self.semantic, self.refiner.weights if self.refiner else None]
            )
        return found

    def samples(self) -> dict[str, str]:
        """The URI of an image for each fixed prompt: of its evaluation, else the latest from its training."""
        if folder := self.evaluation():
            rows = read_table(
                storage.join(folder, "data/scores.parquet"), ["prompt", "step", "sample", "path"]
            )
            firsts = (row for row in rows.to_pylist() if row["sample"] == 0 and row.get("step") is None)
            return {row["prompt"]: storage.join(folder, row["path"]) for row in firsts}
        steps = [step for step in sampled_steps(self.place.folder) if self.step in ((), (step,))]
        return samples_at(self.place.folder, steps[-1]) if steps else {}

    def evaluation(self, name: str = "fixed_prompts") -> str | None:
        """The folder of its `evaluation/<stage>/<name>`, if it has one."""
        return place.folder if (place := self.evaluated(name)) else None

    def evaluated(self, name: str) -> Place | None:
        """Its finished `evaluation/<stage>/<name>`."""
        key = self.place.asset.key
        found = [
            one
            for one in self.workspace.stored(
                ["checkpoints", f"evals/{self.stage}/{name}", f"benchmarks/evaluation/{self.stage}/{name}"]
            )
            if one.place.asset.key == f"evaluation/{self.stage}/{name}"
            and one.place.upstream.get(key) == [self._folder]
        ]
        return max(found, key=lambda one: one.is_current).place if found else None

    def documents(self) -> list[str]:
        """The folders of the curated documents that it may have read; none unless its recipe is current."""
        places = self.workspace.places() if self.stored.is_current else []
        return [place.folder for place in places if place.asset.tokens and place.manifest]

    @property
    def _folder(self) -> str:
        return export_folder(self.place.folder, self.step) if self.step else self.place.folder

    @cached_property
    def weights(self) -> str:
        """The folder of its transformer; that of a checkpoint is written at first use.

        Raises:
            UserError: there is no such checkpoint.
        """
        if not (steps := self.step):
            return self.place.folder
        from nextscale.assets.execution.build import spec_of
        from nextscale.assets.home.project import Project
        from nextscale.jobs.models.load import load_transformer
        from nextscale.jobs.reinforce.policy import start_policy
        from nextscale.jobs.train.loop import task_of
        from nextscale.jobs.train.start import export, start_stage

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


def of_stage(recipe: Recipe, stage: str, transformer: str, tokenizer: str) -> Trained:
    """The models in two folders, to sample from as the recipe says for a stage."""
    return Trained(
        name=stage,
        transformer=transformer,
        tokenizer=tokenizer,
        level=recipe.training(stage).level,
        levels=recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=recipe.evaluation.sampling,
        families=recipe.families_up_to(stage),
    )


def _words(recipe: Recipe, folders: Sequence[str], earlier: Exported | None) -> list[str] | None:
    """All words that a model has read, if its data is generated or the recipe says that they are public."""
    from nextscale.jobs.formats.curated_tars import captioned_units, iter_unit

    generated = all(isinstance(one, Drawn | SceneTextsSource) for one in recipe.sources.given().values())
    before = earlier.words if earlier else None if recipe.model.pretrained else []
    if not (generated or (recipe.card and recipe.card.list_words)) or before is None or not folders:
        return None
    units = (iter_unit(folder, tar) for folder in folders for tar in captioned_units(folder))
    segments = (segment for unit in units for document, _ in unit for segment in document.segments)
    return words_in({*before, *(one.text for one in segments if isinstance(one, TextSegment))})
