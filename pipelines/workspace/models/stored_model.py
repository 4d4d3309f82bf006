"""Describe a model that was trained in a home, under any recipe.

`StoredModel` finds the model's recipe, tokenizer, decoders, checkpoints and evaluations.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, TypeVar

from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import TextSegment
from nextscale.infra.outputs.manifest import MANIFEST, read_table
from nextscale.jobs.common.fingerprints.pins import apply_pins, revisions
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.common.training.checkpoints.files import files_by_step, is_finished
from nextscale.jobs.common.training.checkpoints.settings import BEST, steps_in
from nextscale.jobs.common.training.reporting.progress import read_progress
from nextscale.jobs.common.training.reporting.run_files import (
    export_folder,
    name_of,
    sampled_steps,
    samples_at,
    training_of,
)
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.ingest.sources.settings import Drawn, SceneTextsSource
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.exports.exported import Exported, words_in
from nextscale.model.exports.resolve import exported_with
from nextscale.model.inference.settings import Trained
from nextscale.pipelines.workspace.models.labels import Label, change_label, read_labels, run_of
from nextscale.pipelines.workspace.models.unrecorded import have_same_codes, likely_recipe, nearest_tokenizer

if TYPE_CHECKING:
    from nextscale.assets.home.history.stored import StoredOutput
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace

S = TypeVar("S", bound=BaseModel)

_TRAINING, _JOINT, _DECODER = "training/", "tokenizer/joint", "tokenizer/decoder"
_SEMANTIC = "tokenizer/semantic"


@dataclass(frozen=True)
class StoredModel:
    """A transformer training in a home that has finished or has a checkpoint. It implements `Description`."""

    workspace: Workspace
    stored: StoredOutput
    checkpoints: Sequence[StoredOutput]
    """The outputs of every training in the home, including the trainings of tokenizers."""
    step: tuple[int, ...] = ()
    """The step of the selected checkpoint, or the steps of several to average. Empty for the final model."""

    @property
    def place(self) -> Place:
        """The location of the training's output: its folder, manifest and input folders."""
        return self.stored.place

    @property
    def stage(self) -> str:
        """The name of the training stage that produced the model."""
        return self.place.asset.key.removeprefix(_TRAINING)

    @property
    def name(self) -> str:
        """The model's name on the command line: `<stage>/<fingerprint>`, plus `@<step>` for a checkpoint."""
        return f"{name_of(self.place.folder)}@{'+'.join(map(str, self.step))}".rstrip("@")

    @cached_property
    def label(self) -> Label:
        """The name, note and pin that users have given to the training."""
        return read_labels(self.workspace.home).get(run_of(self.place.folder), Label())

    @property
    def title(self) -> str:
        """The model's name for display, with any `@<step>`: the name that a user gave it, or else `name`."""
        own, at, step = self.name.partition("@")
        return f"{self.label.name or own}{at}{step}"

    def relabel(self, name: str | None = None, note: str | None = None, pinned: bool | None = None) -> Label:
        """Change the training's name, note or pin, and return its label. None leaves a value unchanged.

        Raises:
            UserError: this is a checkpoint, or the name is not valid or belongs to another model.
        """
        if self.step:
            raise UserError(
                "is a checkpoint, and labels belong to a whole training", self.name, "Leave out the step"
            )
        if (name, note, pinned) == (None, None, None):  # Reading a label must work in a read-only home.
            return self.label
        stages = self.workspace.recipe.trainings
        return change_label(self.workspace.home, self.place.folder, stages, name, note, pinned)

    @property
    def packs(self) -> str | None:
        """The folder of the packs that the model was trained on, or None if it is unknown or RL read none."""
        folders = self.place.upstream.get(f"packs/{self.stage}", [])
        return folders[0] if len(folders) == 1 else None

    @property
    def parts(self) -> dict[str, str]:
        """The folder of each component that an export of the model contains, such as `transformer`."""
        parts = {"transformer": self.weights, "joint": self.joint, "decoder": self.decoder}
        optional = {"semantic": self.semantic, "diffusion": self.refiner.weights if self.refiner else None}
        return parts | {name: folder for name, folder in optional.items() if folder}

    @property
    def trained(self) -> Trained:
        """The weight folders and sampling settings that are needed to generate with the model.

        Unlike `settings`, this reads neither the base model nor any documents.
        """
        found = of_stage(apply_pins(self.workspace.home, self.recipe), self.stage, self.weights, self.decoder)
        return replace(found, refiner=self.refiner)

    @cached_property
    def settings(self) -> Exported:
        """The settings that an export of the model stores, such as its levels, sampling options and credits.

        Values that the model's recipe does not give are taken from its base model.
        """
        from nextscale.jobs.model_card import read_training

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
        """The name of the pretrained model that the first training stage started from, or None."""
        first = self.trainings()[0]
        recipe = first.with_commits(first.recipe)
        named = recipe.training(first.stage).start_from if first.stage in recipe.trainings else None
        return named or recipe.model.pretrained

    def with_commits(self, settings: S) -> S:
        """Return the settings with each Hugging Face model as `owner/name@commit`, using the home's pins."""
        known = revisions(self.workspace.home, settings)
        return map_places(settings, str, lambda n: f"{n.partition('@')[0]}@{known[n]}" if n in known else n)

    @cached_property
    def steps(self) -> list[int]:
        """The steps at which the training has a complete checkpoint, in order."""
        folder = self.place.folder
        return [step for step, names in files_by_step(folder).items() if is_finished(folder, step, names)]

    @property
    def length(self) -> int:
        """The total number of steps of the training.

        If the training is unfinished and its total is unknown, this is the step of its last checkpoint.
        """
        if self.place.manifest:
            return int(self.place.manifest.metadata["steps"])
        progress = read_progress(self.place.folder)
        stage = self.stored.recipe.stages.get(self.stage) if self.stored.recipe else None
        return (progress and progress.steps) or (stage and stage.steps) or max(self.steps, default=0)

    def at(self, step: str) -> StoredModel:
        """Return the model at a checkpoint: one step (`500`), an average of several (`400+500`), or `best`.

        Raises:
            UserError: `step` has none of these forms, or it is `best` and no checkpoint has a held-out loss.
        """
        if not (steps := steps_in(step)):
            raise UserError(f"no step {step!r}", "--step", "Write a number, several (400+500), or best")
        if steps == (BEST,):
            from nextscale.jobs.common.training.checkpoints.reading import best_step

            steps = (best_step(self.place.folder),)
        return replace(self, step=steps)

    @cached_property
    def date(self) -> datetime:
        """The time at which the training finished or, if it is unfinished, wrote its last checkpoint."""
        if self.place.manifest:
            return storage.modified(storage.join(self.place.folder, MANIFEST))
        files = storage.list_files(storage.join(self.place.folder, "checkpoints"))
        return storage.modified(files[-1].uri)

    @cached_property
    def recipe(self) -> Recipe:
        """The recipe that trained the model.

        If no recipe was recorded, this is the home's recipe, corrected with what the model's files reveal.
        """
        return self.stored.recipe or likely_recipe(self.workspace, self.place)

    @cached_property
    def joint(self) -> str:
        """The folder of the image tokenizer whose codes the model was trained on.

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
        """The folder of the tokenizer that best decodes the model's codes into images.

        This is the output of `tokenizer/decoder`, with its larger decoder, if that is trained, else `joint`.
        """
        for one in self._companions(_DECODER):
            if one.place.upstream[_JOINT] == [self.joint] or have_same_codes(one.place.folder, self.joint):
                return one.place.folder
        return self.joint

    @property
    def semantic(self) -> str | None:
        """The folder of the semantic encoder that the tokenizer was trained or imported with, or None."""
        joint = next(one.place for one in self.checkpoints if one.place.folder == self.joint)
        folders = joint.upstream.get(_SEMANTIC, [])
        if joint.asset.is_import:
            own = (one for one in self._finished(_SEMANTIC) if one.recipe == self.stored.recipe)
            folders = [one.place.folder for one in own]
        return folders[0] if len(folders) == 1 and storage.is_there(folders[0]) else None

    @property
    def refiner(self) -> Refiner | None:
        """The diffusion decoder for the model's codes, from its last finished training phase, or None."""
        for one in (*self._companions("diffusion/upsampling"), *self._companions("diffusion/base")):
            if one.recipe and one.recipe.diffusion and (one.is_current or not self.stored.is_current):
                return Refiner(one.place.folder, one.recipe.diffusion.refinement)
        return None

    def trainings(self) -> list[StoredModel]:
        """Return the chain of trainings that led to this model, earliest first and ending with this one.

        Earlier trainings are included as far as the home has a record of them. A training that went on
        with other data counts once, and `phases` lists its parts.
        """
        if (first := self.phases()[0]) is not self:
            return [*first.trainings()[:-1], self]
        started = training_of(self.start_from)[1] or steps_in((self.start_from or "").partition("@")[2])
        before = [
            replace(self, stored=one, step=())
            for one in self.checkpoints
            if one.place.asset.group == "training" and [one.place.folder] in self.place.upstream.values()
        ]
        before = [one.at("best") if started == (BEST,) else replace(one, step=started) for one in before]
        return [*(earlier for one in before for earlier in one.trainings()), self]

    def phases(self) -> list[StoredModel]:
        """Return the checkpoints after which this training's data changed, earliest first, then itself."""
        for one in self.checkpoints:
            if [one.place.folder] == self.place.upstream.get("resume_from"):
                return [*replace(self, stored=one, step=(self.resumed_steps,)).phases(), self]
        return [self]

    @property
    def resumed_steps(self) -> int:
        """The number of steps that were trained on earlier data, before `nextscale continue` went on."""
        stage = self.stored.recipe.stages.get(self.stage) if self.stored.recipe else None
        return stage.resumed_steps if stage else 0

    @property
    def start_from(self) -> str | None:
        """The `start_from` setting of the model's stage: the weights that its training started from.

        It is None if the stage started from the previous stage or from `model.pretrained`.
        """
        return self.recipe.training(self.stage).start_from if self.stage in self.recipe.trainings else None

    def needs(self) -> list[str]:
        """Return the folders that must be kept to generate with the model, apart from its training inputs.

        These are the model's own folder and those of its decoders and its semantic encoder.
        """
        found = [self.place.folder]
        with suppress(UserError):  # The model's tokenizer may be missing.
            found += filter(
                None, [self.decoder, self.semantic, self.refiner.weights if self.refiner else None]
            )
        return found

    def samples(self) -> dict[str, str]:
        """Return the URI of one sample image for each fixed prompt.

        The images come from the model's evaluation if it has one, else from the latest samples of its
        training.
        """
        if folder := self.evaluation():
            rows = read_table(
                storage.join(folder, "data/scores.parquet"), ["prompt", "step", "sample", "path"]
            )
            firsts = (row for row in rows.to_pylist() if row["sample"] == 0 and row.get("step") is None)
            return {row["prompt"]: storage.join(folder, row["path"]) for row in firsts}
        steps = [step for step in sampled_steps(self.place.folder) if self.step in ((), (step,))]
        return samples_at(self.place.folder, steps[-1]) if steps else {}

    def evaluation(self, name: str = "fixed_prompts") -> str | None:
        """Return the folder of the model's finished `evaluation/<stage>/<name>` output, or None."""
        return place.folder if (place := self.evaluated(name)) else None

    def evaluated(self, name: str) -> Place | None:
        """Return the location of the model's finished `evaluation/<stage>/<name>` output, or None."""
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
        """Return the folders of the curated documents that the model may have been trained on.

        The list is empty unless the model belongs to the home's current recipe.
        """
        places = self.workspace.places() if self.stored.is_current else []
        return [place.folder for place in places if place.asset.tokens and place.manifest]

    @property
    def _folder(self) -> str:
        return export_folder(self.place.folder, self.step) if self.step else self.place.folder

    @cached_property
    def weights(self) -> str:
        """The folder of the transformer's weights. For a checkpoint, they are exported there on first use.

        Raises:
            UserError: there is no such checkpoint.
        """
        if not (steps := self.step):
            return self.place.folder
        from nextscale.assets.execution.build import spec_of
        from nextscale.assets.home.history.resumed import find_inherited_inputs
        from nextscale.assets.home.project import Project
        from nextscale.jobs.common.models.load import load_transformer
        from nextscale.jobs.common.training.loop import task_of
        from nextscale.jobs.reinforce.policy import start_policy
        from nextscale.jobs.train.start import export, start_stage

        place = replace(self.place, upstream=self.place.upstream | {_JOINT: [self.joint]})
        project = Project(self.recipe, self.workspace.home)
        spec = spec_of(place, project)
        # A checkpoint lacks the frozen weights, so they come from the final model or the initial one.
        if self.place.manifest:
            return export(spec, steps, lambda _: load_transformer(place.folder))
        spec = spec.model_copy(update={"inputs": spec.inputs | find_inherited_inputs(project, place)})
        return export(
            spec, steps, (lambda one: start_policy(task_of(one))) if self.stage == RL else start_stage
        )

    def _finished(self, key: str) -> list[StoredOutput]:
        return [one for one in self.checkpoints if one.place.asset.key == key and one.place.manifest]

    def _companions(self, key: str) -> list[StoredOutput]:
        """Return the finished outputs of the asset `key` that were trained with this model's tokenizer.

        Outputs of the model's own recipe come first, then outputs of the current recipe.
        """
        found = [one for one in self._finished(key) if self.joint in one.place.upstream.get(_JOINT, ())]
        return sorted(found, key=lambda one: (one.recipe != self.stored.recipe, not one.is_current))


def of_stage(recipe: Recipe, stage: str, transformer: str, tokenizer: str) -> Trained:
    """Combine a transformer folder, a tokenizer folder and a stage's sampling settings into a `Trained`."""
    return Trained(
        name=stage,
        transformer=transformer,
        tokenizer=tokenizer,
        level=recipe.training(stage).level,
        levels=recipe.levels,
        text_tokenizer=recipe.model.text_tokenizer,
        sampling=recipe.evaluation.sampling,
        families=recipe.families_up_to(stage),
        folders=OUTPUTS,
    )


def _words(recipe: Recipe, folders: Sequence[str], earlier: Exported | None) -> list[str] | None:
    """Return all words in a model's training texts, or None if they are unknown or may be private.

    The words are listed only if all data is synthetic, or if the recipe sets `card.list_words`.
    """
    from nextscale.jobs.common.formats.curated_tars import captioned_units
    from nextscale.jobs.common.formats.tar_reader import CuratedTar

    generated = all(isinstance(one, Drawn | SceneTextsSource) for one in recipe.sources.given().values())
    before = earlier.words if earlier else None if recipe.model.pretrained else []
    if not (generated or (recipe.card and recipe.card.list_words)) or before is None or not folders:
        return None
    units = (
        CuratedTar(folder, tar).iter_documents() for folder in folders for tar in captioned_units(folder)
    )
    segments = (segment for unit in units for document in unit for segment in document.segments)
    return words_in({*before, *(one.text for one in segments if isinstance(one, TextSegment))})
