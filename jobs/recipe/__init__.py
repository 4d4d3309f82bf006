"""Define the recipe, the YAML config file that describes a whole project.

Start with the class `Recipe` in this file. It combines the sections, which are pydantic models defined next
to their jobs, and validates the references between them. Before validation, `implied.py` adds the defaults
that other keys imply. `merge.py` merges a recipe's layers, and `schema.py` generates the JSON Schema.

A *family* is a task type, such as `t2i`. A *level* is a training resolution. A *portion* is a set of
documents with its own token share in a stage's mixture. A *home* is a project's output directory.

Importing this module loads no torch, ray or cv2, because Dagster reads recipes to build the asset graph.
"""

from __future__ import annotations

import os
from itertools import pairwise
from typing import Annotated, Any, Literal, Self, TypeVar

from pydantic import (
    BaseModel,
    Field,
    PrivateAttr,
    field_validator,
    model_validator,
)

from nextscale.infra.config.inference import Inference
from nextscale.infra.config.section import Section, add_fields
from nextscale.infra.families import (
    BASE_FAMILY,
    BUILT_FROM,
    FAMILY_SPECS,
    SOURCE_SPECS,
    SPECS,
    TEXT_ONLY,
    import_family_module,
)
from nextscale.infra.outputs.document import Family
from nextscale.jobs.benchmarks.decontamination.settings import Dataset
from nextscale.jobs.benchmarks.settings import Benchmarks
from nextscale.jobs.common.models.card_settings import Card
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.checkpoints.settings import BEST
from nextscale.jobs.common.vlm.settings import SourceText, VlmSettings
from nextscale.jobs.curate.edit.settings import EditCuration
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.curate.scores.builtin_settings import Overlap
from nextscale.jobs.curate.scores.settings import Score, add_shared_scores
from nextscale.jobs.curate.subject.settings import SubjectCuration
from nextscale.jobs.curate.t2i.settings import T2ICuration
from nextscale.jobs.curate.text.settings import TextCuration
from nextscale.jobs.curate.thinking.settings import ThinkingCuration
from nextscale.jobs.curate.understanding.settings import UnderstandingCuration
from nextscale.jobs.curate.video.settings import VideoCuration
from nextscale.jobs.evaluate.families.settings import FamilyEvaluation
from nextscale.jobs.evaluate.settings import Evaluation, Metrics
from nextscale.jobs.evaluate.tasks.settings import TaskEvaluation
from nextscale.jobs.generate.replay.settings import Replay, ReplayTexts
from nextscale.jobs.ingest.sources.settings import Mix, Sources
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe.code_revisions import CodeRevisions
from nextscale.jobs.recipe.fit_section import FitSection
from nextscale.jobs.recipe.implied import fill_implied_defaults
from nextscale.jobs.recipe.includes import Includes
from nextscale.jobs.recipe.nightly_section import Nightly
from nextscale.jobs.recipe.variants_section import Seeds, Variants
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.jobs.tokenize.diffusion.settings import Diffusion
from nextscale.jobs.tokenize.extract.settings import Tokens
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer, TokenizerEvaluation
from nextscale.jobs.train.settings import Stage
from nextscale.model.exports.shipped_models import find_shipped, is_shipped_model
from nextscale.model.levels import FrameLevel

FORMAT = 3
"""The current recipe format. `pipelines/migrate/` converts a recipe in an earlier format."""

Device = Literal["auto", "cpu", "cuda"]

WITH_TOPICS = tuple(spec.name for spec in FAMILY_SPECS if spec.has_topics)
"""The families whose documents are made from curated images, and so have topics and aesthetic scores."""


_S = TypeVar("_S", bound=Section)


def _build_curation_field(family: str) -> tuple[type[Section], Any]:
    """Build the field `curation.<family>`."""
    default = import_family_module(family, "settings").CURATION
    return type(default), Field(default=default)


# A family needs no field here.
@add_fields(SOURCE_SPECS, _build_curation_field)
class Curation(Section):
    """Data curation, with a section for each family (task type)."""

    t2i: T2ICuration = T2ICuration()
    """Text-to-image data: filters, deduplication, topic balancing and captions."""
    understanding: UnderstandingCuration | None = None
    """Image understanding (VQA and captioning) data, from curated images and `sources.understanding`; null:
    none. The default is `{}` if that source is set."""
    edit: EditCuration | None = None
    """Image editing data, from `sources.edit` and synthesised from curated images; null: none. The
    default is `{}` if that source is set."""
    subject: SubjectCuration = SubjectCuration()
    video: VideoCuration = VideoCuration()
    text: TextCuration = TextCuration()
    thinking: ThinkingCuration | None = None
    """Chain-of-thought data, from curated images and `sources.thinking`; null: none. The
    default is `{}` if that source is set."""
    check_texts: bool = True
    """Whether to clean captions, instructions and answers, and to reject refusals, error messages and other
    faults (docs/reference/curation.md#text-checks)."""
    redact: Redaction | None = Redaction(phone=None)
    """Redacts personal data in all families' documents. The default replaces e-mail addresses, `{}` also
    phone numbers, and null nothing."""
    blur_faces: FaceBlur | None = None
    """Blurs the faces in all families' documents; null leaves them."""

    def get_section(self, kind: type[_S]) -> _S:
        """Return the section of the given class. Type checkers do not know the fields that families add."""
        return next(section for _, section in self if type(section) is kind)


SampleId = Annotated[str, Field(pattern="^[0-9a-f]{16}$")]
"""A record's content hash, written as 16 hexadecimal digits."""


class _FormatKey(BaseModel):
    """The `format` key alone. It is validated first, since a newer release's recipe may have unknown keys."""

    format: int = Field(default=FORMAT, ge=1)

    @field_validator("format")
    @classmethod
    def _is_current(cls, number: int) -> int:
        if number > FORMAT:
            raise ValueError(
                f"{number} is from a newer release; this one reads up to {FORMAT}. Upgrade nextscale"
            )
        if number < FORMAT:
            raise ValueError(f"{number} works only in the file that a command or `nextscale.Project` loads")
        return number


class Recipe(Section):
    """The configuration of a whole project. Every output is a function of the recipe and its sources."""

    format: int = FORMAT
    """The recipe format. Leave it out, unless the recipe was written for format 1 or 2 and should keep that
    format's defaults. See docs/reference/upgrading.md.
    """
    include: Includes = Field(default={})
    """The shipped recipe that this file changes, such as `nextflow`, or some of its dotted keys:
    `{unified-scratch: [curation, vlm]}`. This file's own values override them and their fit, key by key.
    """
    name: str
    """The project's name, shown in the UI and the model card."""
    seed: int = 0
    """The random seed of every job, used for weight initialisation, data order and sampling."""
    seeds: Seeds = Field(default=[])
    """Seeds for repeated training. The transformer is trained once per seed, in place of `seed`, with
    different initial weights and data order. The runs share data, tokenizer, packs and prompts. The first
    seed gives the project's main model.
    """
    variants: Variants = Field(default={})
    """Ablations by name. Each lists the settings in which it differs from this recipe (the baseline), with
    the dotted keys of `--set`: `{two_heads: {model.separate_heads: true}}`. Each variant runs with all
    `seeds`. See docs/reference/evaluation.md.
    """
    code_revisions: CodeRevisions = CodeRevisions()
    """Labels that train a model again after you have edited its code."""
    launcher: Literal["in_process", "ray_jobs"] = "in_process"
    """The launcher for jobs: this process with a local Ray instance, or a cluster's Ray Jobs API."""
    ray_address: str = "http://127.0.0.1:8265"
    """URL of the Ray Jobs API, for `launcher: ray_jobs`."""
    device: Device = "auto"
    """The training device. If there are GPUs, `auto` uses one per worker, and no more workers than GPUs."""
    inference: Inference = Inference()
    """The device, batch size and precision for batch inference over records."""
    sources: Sources
    """The raw datasets, by family (task type): docs/guide/sources.md."""
    expected: dict[Family, Records] = Field(default={})
    """The expected sizes of sources that `nextscale plan` should not list, such as data that does not exist
    yet. No other command uses them.
    """
    curation: Curation = Curation()
    vlm: VlmSettings = SourceText()
    """The vision-language model (VLM) that captions and judges images: docs/reference/curation.md."""
    levels: dict[str, FrameLevel]
    """Resolution levels by name, each with its multi-scale schedules. Fine-tuning inherits the levels of
    `model.pretrained`.
    """
    tokenizer: Tokenizer
    """The image tokenizer (VQ autoencoder). Fine-tuning inherits the tokenizer of `model.pretrained`."""
    tokenizer_evaluation: TokenizerEvaluation = TokenizerEvaluation()
    diffusion: Diffusion | None = None
    """An optional diffusion decoder for the tokenizer's codes, meant to add detail; null: none."""
    tokens: Tokens = Tokens()
    """Offline tokenisation (extraction) of the curated documents."""
    model: Model
    """The transformer's architecture and initial weights."""
    replay: Replay | None = None
    """Rehearsal against catastrophic forgetting. The stages also train on samples from `model.pretrained`:
    images if that is a nextscale model, and texts if `replay.texts` is set; null: no replay.
    """
    stages: dict[str, Stage]
    """The transformer's training stages by name, in order. Each starts from the previous one.

    A stage that is null is left out.
    """
    reinforcement: Reinforcement | None = None
    """Reinforcement learning (GRPO) after the last stage; null: none."""
    evaluation: Evaluation = Evaluation()
    metrics: Metrics | None = Metrics()
    """Evaluation metrics: Fréchet distance, precision, recall, image-text similarity and memorisation; null:
    none. If the key is omitted, metrics are off for generated scenes.
    """
    family_evaluation: FamilyEvaluation | None = None
    """The evaluation of every family on its held-out documents, after the last stage; null: none."""
    task_evaluation: TaskEvaluation | None = None
    """The accuracy on every task of the synthetic scenes, before and after all training; null: none."""
    overview: bool = False
    """Whether the run ends with one image that shows a record of each family, and the model's result."""
    benchmarks: Benchmarks = Field(default={})
    """Benchmarks to run, by a name of your choice: docs/reference/benchmarks.md."""
    card: Card | None = None
    """Credits, licence and limits for the model card of an export."""
    data_cards: bool = True
    """Whether a job writes each stage's data card as the asset `cards/<stage>`. Exports and the web UI
    include the card either way. If the key is omitted, it is false for generated scenes.
    """
    share_images: bool | Literal["always"] | None = True
    """Whether a later output refers to the images that the home already has, instead of storing them again.
    `always` also shares those of a small dataset. Changing it computes nothing again. See
    docs/reference/disk-space.md.
    """
    nightly: Nightly = Nightly()
    """The times when the schedule `nightly` updates the packs, if enabled: docs/reference/scheduling.md."""
    forgotten: list[SampleId] = Field(default_factory=list)
    """Sample ids to exclude from all packs. `nextscale forget` adds to a separate list in the home."""
    fit: FitSection | None = None
    """The ways in which a run adapts this recipe to the machine, the data and the base model; null: none."""
    _corrections: dict[str, str] = PrivateAttr(default_factory=dict)
    """The hash of each family's applied corrections. It comes from the home, and no recipe file has it."""

    @model_validator(mode="after")
    def _check_include(self) -> Self:
        """Reject an `include` from `--set` or a variant. A file's `include` is resolved before validation."""
        if self.include:
            raise ValueError("include works only in a recipe's file, and cannot be set afterwards")
        return self

    @model_validator(mode="after")
    def _check_level_and_stage_names(self) -> Self:
        used = [("tokenizer", name) for name in self.tokenizer.levels]
        used += [("tokenizer_evaluation", name) for name in self.tokenizer_evaluation.levels or ()]
        for name, stage in self.stages.items():
            used += [(f"stages.{name}", level) for level in (stage.level, *stage.levels)]
        optional = {"reinforcement": self.reinforcement, "diffusion": self.diffusion}
        used += [(name, section.level) for name, section in optional.items() if section]
        for where, level in used:
            if level not in self.levels:
                raise ValueError(f"{where} names level {level!r}; levels are {sorted(self.levels)}")
        if RL in self.stages and self.reinforcement:
            raise ValueError(f"stages.{RL}: this name is reserved for `reinforcement`")
        for name, stage in self.stages.items():
            families = {str(portion.family) for portion in stage.portions.values()}
            if missing := sorted(families - self._curated_families()):
                if off := [one for one in missing if one in self.sources.given()]:
                    raise ValueError(
                        f"stages.{name} mixes {off[0]}, but curation.{off[0]} is null. Set it to {{}}"
                    )
                known = ", ".join(sorted(self._curated_families()))
                raise ValueError(f"stages.{name} mixes {', '.join(missing)}, but the sources provide {known}")
        if unknown := sorted(set(self.evaluation.stages) - set(self.trainings)):
            raise ValueError(f"evaluation names stage {unknown[0]!r}; stages are {self.trainings}")
        return self

    @model_validator(mode="after")
    def _check_captioned_images(self) -> Self:
        """Reject the settings that read the curated images of `t2i`, if that source is not set."""
        if self.sources.t2i is not None:
            return self
        curation, rl = self.curation, self.reinforcement
        encoder = curation.subject.embedding(curation.t2i.embedding).encoder
        shipped = find_shipped(self.tokenizer.pretrained or "")
        brings_encoder = (shipped / "semantic").is_dir() if shipped else self.tokenizer.pretrained
        trains_encoder = not (self.tokenizer.semantic.pretrained or brings_encoder)
        needs = {
            "training a tokenizer": not self.tokenizer.is_frozen,
            "diffusion": self.diffusion,
            "replay": self.replay and self.replay.is_on,
            "curation.edit.synthetic": curation.edit and curation.edit.synthetic,
            "curation.thinking.share": curation.thinking and curation.thinking.share,
            "a semantic curation.subject.encoder": (
                self.sources.subject and encoder.kind == "semantic" and trains_encoder
            ),
            "evaluation.prompts: captions": self.evaluation.stages and self.evaluation.prompts == "captions",
            "metrics.stages": self.metrics and self.metrics.stages,
            "reinforcement.prompts.captions": rl and hasattr(rl.prompts, "captions"),
        }
        if what := next((name for name, is_set in needs.items() if is_set), None):
            raise ValueError(f"{what} needs captioned images, but sources.t2i is not set")
        return self

    @model_validator(mode="after")
    def _check_metrics_stages(self) -> Self:
        if self.metrics and "metrics" in self.benchmarks:
            raise ValueError("benchmarks.metrics: this name is reserved for the section `metrics`")
        if self.family_evaluation and "families" in self.benchmarks:
            raise ValueError("benchmarks.families: this name is reserved for the section `family_evaluation`")
        if self.task_evaluation and "tasks" in self.benchmarks:
            raise ValueError("benchmarks.tasks: this name is reserved for the section `task_evaluation`")
        if self.overview and "overview" in self.benchmarks:
            raise ValueError("benchmarks.overview: this name is reserved for the key `overview`")
        if self.metrics and (unknown := sorted(set(self.metrics.stages or ()) - set(self.trainings))):
            raise ValueError(f"metrics names stage {unknown[0]!r}; stages are {self.trainings}")
        return self

    @model_validator(mode="after")
    def _check_benchmark_stages(self) -> Self:
        if "fixed_prompts" in self.benchmarks:
            raise ValueError("benchmarks.fixed_prompts: this name is reserved for `evaluation`")
        for name, benchmark in self.benchmarks.items():
            if unknown := sorted(set(benchmark.stages or ()) - set(self.trainings)):
                raise ValueError(f"benchmarks.{name} names stage {unknown[0]!r}; stages are {self.trainings}")
        return self

    @model_validator(mode="after")
    def _check_diffusion(self) -> Self:
        if self.diffusion is None:
            wanted = {"evaluation": self.evaluation} | {
                f"benchmarks.{k}": v for k, v in self.benchmarks.items()
            }
            if names := [name for name, section in wanted.items() if getattr(section, "refine", False)]:
                raise ValueError(f"{names[0]}.refine needs the section `diffusion`")
            return self
        parts = self._parts("t2i")
        if parts and (unknown := sorted({name.split("/")[0] for name in self.diffusion.synthetic} - parts)):
            raise ValueError(
                f"diffusion.synthetic names {unknown[0]!r}; parts are {', '.join(sorted(parts))}"
            )
        if any(
            self.levels[self.diffusion.level].cell != self.levels[n].cell for n in self.tokenizer.levels[:1]
        ):
            raise ValueError("diffusion.level has a different `cell` from the tokenizer's level")
        return self

    @model_validator(mode="after")
    def _check_portions(self) -> Self:
        """Reject a stage's `select` filters if no document could match them, before curation starts."""
        topics = {*self.curation.t2i.topics.taxonomy, self.curation.t2i.topics.other}
        selected = [
            (f"stages.{stage}.select.{name}", one)
            for stage, section in self.stages.items()
            for name, one in section.portions.items()
        ]
        for where, one in selected:
            if one.family not in WITH_TOPICS and (one.topics or one.min_aesthetic is not None or one.best):
                raise ValueError(f"{where}: only images with captions have topics and scores")
            if unknown := sorted(set(one.topics) - topics):
                raise ValueError(
                    f"{where}.topics names {unknown[0]!r}; topics are {', '.join(sorted(topics))}"
                )
            if (one.min_aesthetic is not None or one.best) and self.curation.t2i.embedded is None:
                key = "best" if one.best else "min_aesthetic"
                raise ValueError(f"{where}.{key} needs scores; add `curation.t2i.embedding: {{}}`")
            if one.best and self.tokens.only_used:
                raise ValueError(
                    f"{where}.best cannot be combined with tokens.only_used. Use min_aesthetic instead"
                )
            parts = self._parts(str(one.family))
            if parts and (unknown := sorted({name.split("/")[0] for name in one.sources} - parts)):
                raise ValueError(
                    f"{where}.sources names {unknown[0]!r}; parts are {', '.join(sorted(parts))}"
                )
        return self

    @model_validator(mode="after")
    def _check_scores(self) -> Self:
        for family, section in self.curation:
            if getattr(section, "scores", None) and family not in self.sources.given():
                raise ValueError(
                    f"curation.{family}.scores apply to the records of sources.{family}, which is not set"
                )
        for stage, section in self.stages.items():
            for name, one in section.portions.items():
                if unknown := [score for score in one.scores if not self._scored_in(str(one.family), score)]:
                    where = f"stages.{stage}.select.{name}.scores"
                    raise ValueError(f"{where} names {unknown[0]!r}; add it to curation.{one.family}.scores")
                if one.licences and not self._licensed_by(str(one.family)):
                    fix = f"add `unlicensed: {{target: builtin:licence}}` to curation.{one.family}.scores"
                    raise ValueError(f"stages.{stage}.select.{name}.licences needs a licence score; {fix}")
        return self

    @model_validator(mode="after")
    def _check_overlap_datasets(self) -> Self:
        known: dict[str, Dataset | None] = {}
        for family, section in self.curation:
            for name, score in getattr(section, "scores", {}).items():
                try:
                    for key, dataset in self._compared_with(score).items():
                        # All scores share the asset `index/<key>`, so a key must always mean the same
                        # dataset.
                        if known.setdefault(key, dataset) != dataset:
                            raise ValueError(
                                f"a second score defines another dataset {key!r}. Rename one of the two"
                            )
                except ValueError as error:
                    raise ValueError(f"curation.{family}.scores.{name}.options: {error}") from None
        return self

    @model_validator(mode="after")
    def _check_start_from(self) -> Self:
        for number, (name, stage) in enumerate(self.stages.items()):
            start, earlier = stage.start_from, list(self.stages)[:number]
            if found := stage.starts_from(earlier):
                steps = self.stages[found[0]].steps
                if steps and not all(1 <= step <= steps or step == BEST for step in found[1]):
                    raise ValueError(f"stages.{name}.start_from: {found[0]} has steps 1 to {steps}")
                continue
            if start is None or "/" in start or os.path.exists(start) or is_shipped_model(start):
                continue
            what = f"{start!r} is neither an earlier stage nor a model; earlier stages are {earlier}"
            raise ValueError(f"stages.{name}.start_from: {what}")
        return self

    @model_validator(mode="after")
    def _check_in_context(self) -> Self:
        if not (self.curation.edit and self.curation.edit.in_context):
            return self
        if self.sources.edit is None and self.curation.edit.synthetic is None:
            raise ValueError(
                "curation.edit.in_context needs edits: add sources.edit or curation.edit.synthetic"
            )
        if "in_context" in self.benchmarks:
            raise ValueError("benchmarks.in_context: this name is reserved for curation.edit.in_context")
        return self

    @model_validator(mode="after")
    def _check_replay(self) -> Self:
        if self.replay and self.replay.is_on and self.model.pretrained is None:
            raise ValueError("replay needs `model.pretrained`, which generates its images")
        return self

    @model_validator(mode="after")
    def _check_held_out(self) -> Self:
        for (before, earlier), (name, one) in pairwise(self.stages.items()):
            if one.packing.held_out > earlier.packing.held_out:
                what = f"{name} would hold out documents that {before} trains on"
                earlier_stages = list(self.stages)[: list(self.stages).index(name)]
                options = " ".join(
                    f"--set stages.{key}.packing.held_out={one.packing.held_out:g}"
                    for key in earlier_stages
                    if self.stages[key].packing.held_out < one.packing.held_out
                )
                fix = f"Use at most {earlier.packing.held_out:g}, or train earlier stages with {options}"
                raise ValueError(f"stages.{name}.packing.held_out is above that of {before}: {what}. {fix}")
        return self

    @model_validator(mode="after")
    def _check_tokenizer_batches(self) -> Self:
        if not self.tokenizer.is_frozen:
            self.tokenizer.batch_sizes([self.levels[name] for name in self.tokenizer.levels])
        return self

    @model_validator(mode="before")
    @classmethod
    def _prepare_values(cls, values: Any) -> Any:
        if not isinstance(values, dict):
            return values
        _FormatKey.model_validate(values)
        if isinstance(stages := values.get("stages"), dict):
            values = values | {"stages": {name: one for name, one in stages.items() if one is not None}}
        return fill_implied_defaults(values)

    @property
    def _inference(self) -> Inference:
        """The `inference` section, with the recipe's `device` filled in if the section sets none."""
        return self.inference.model_copy(update={"device": self.inference.device or self.device})

    @property
    def runs_on_cluster(self) -> bool:
        """Whether the recipe's jobs may run on other machines than this one."""
        return self.launcher != "in_process" or bool(os.environ.get("RAY_ADDRESS"))

    def list_bf16_keys(self) -> list[str]:
        """Return the dotted keys with which the recipe asks for bf16 even on a CPU."""
        values = {"inference.precision": self.inference.precision}
        values |= {f"stages.{name}.cpu_precision": stage.cpu_precision for name, stage in self.stages.items()}
        return [key for key, value in values.items() if value == "bf16"]

    @property
    def has_several_runs(self) -> bool:
        """Whether the recipe has several training runs to compare, from variants or from multiple seeds."""
        return bool(self.variants) or len(self.seeds) > 1

    @property
    def training_seed(self) -> int:
        """The seed for training the transformer: the first of `seeds`, or `seed` if that list is empty."""
        return self.seeds[0] if self.seeds else self.seed

    @property
    def trainings(self) -> list[str]:
        """The names of the transformer's training stages in order, followed by RL if it is enabled."""
        return [*self.stages, *([RL] if self.reinforcement else [])]

    def training(self, name: str) -> Stage | Reinforcement:
        """Return the settings of the named training: its stage, or the `reinforcement` section for `rl`."""
        if name == RL and self.reinforcement:
            return self.reinforcement
        return self.stages[name]

    @property
    def packed_stages(self) -> dict[str, Stage]:
        """The training stages by name, with the portions of `replay` added to their mixtures for packing."""
        stages = dict(self.stages)
        for replay in (self.replay, self.replay_texts):
            stages = {name: replay.mixed_into(one) if replay else one for name, one in stages.items()}
        return stages

    @property
    def replay_texts(self) -> ReplayTexts | None:
        """The section `replay.texts`, or None if the stages do not use it.

        They use it if they train the text weights of a pretrained model, and there is no `sources.text`.
        """
        texts = self.replay.texts if self.replay and self.sources.text is None else None
        is_needed = self.model.pretrained and any(one.trains_language_model for one in self.stages.values())
        return texts if texts and texts.share and is_needed else None

    def get_distillation(self, stage: str) -> float:
        """Return the weight with which a stage distils the language model on the replay texts, or 0."""
        texts = self.replay_texts
        return texts.distillation if texts and self.stages[stage].trains_language_model else 0.0

    def benchmarked(self, name: str) -> list[str]:
        """Return the names of the training stages after which a benchmark runs, in training order.

        The benchmark's own `stages` take precedence over `evaluation.stages`. If both are empty, the
        benchmark runs after the last training only.
        """
        wanted = self.benchmarks[name].stages or self.evaluation.stages or self.trainings[-1:]
        return [stage for stage in self.trainings if stage in wanted]

    def families_up_to(self, stage: str) -> list[str] | None:
        """Return the sorted families (task types) that the model has trained on by the end of a stage.

        Return None if they are unknown, because training starts from external weights.
        """
        stages = [
            self.stages[name]
            for name in self.trainings[: self.trainings.index(stage) + 1]
            if name in self.stages
        ]
        if self.model.pretrained or any(
            one.start_from and not one.starts_from(self.stages) for one in stages
        ):
            return None
        return sorted({str(portion.family) for one in stages for portion in one.portions.values()}) or None

    def may_leave_out(self, family: str) -> bool:
        """Return whether a run goes on if a family has no data, because its stages have another source.

        A codebook is fitted to images, so text does not replace a family with images.
        """
        others = self.sources.given().keys() - {family}
        if family not in TEXT_ONLY and not self.tokenizer.pretrained:
            others -= set(TEXT_ONLY)
        mixed = [({one.family for one in stage.portions.values()}, stage) for stage in self.stages.values()]
        own = [
            bool(others & families and stage.packing.min_held_out)
            for families, stage in mixed
            if family in families
        ]
        return bool(own) and all(own)

    def levels_of(self, family: Family) -> tuple[str, ...]:
        """Return the resolution levels at which any stage trains on a family, in order of first use."""
        return tuple(
            dict.fromkeys(level for s in self.packed_stages.values() for level in s.levels_of(family))
        )

    @property
    def image_levels(self) -> list[str]:
        """The resolution levels at which any training reads or generates images, in order of first use."""
        portions = (one for stage in self.packed_stages.values() for one in stage.portions.values())
        used = [str(one.level) for one in portions if one.family not in TEXT_ONLY]
        used += [section.level for section in (self.reinforcement, self.diffusion) if section]
        return list(dict.fromkeys(used))

    @property
    def tokenizer_levels(self) -> list[str]:
        """The resolution levels that the image tokenizer is trained on.

        For a pretrained tokenizer, these are the levels that training uses, or all levels if it uses none.
        """
        return self.tokenizer.levels or self.image_levels or list(self.levels)

    def _parts(self, family: str) -> set[str]:
        """Return the names of the source parts that a family's documents can come from.

        Documents made from curated images carry the part names of the `t2i` source. The set is empty if any
        of the sources is not a mix, because the documents may then have any name.
        """
        from_pictures = family in WITH_TOPICS or self._is_set(SPECS[family].generated_by)
        named_after = {family, "t2i"} if from_pictures else {family}
        sources = [source for name, source in self.sources.given().items() if name in named_after]
        parts = [set(source.parts) if isinstance(source, Mix) else set() for source in sources]
        return {name for names in parts for name in names} if all(parts) else set()

    def _scores_of(self, family: str) -> dict[str, Score]:
        """Return the scores of a family's source by name: its own, and those that all families share."""
        if family not in self.sources.given():
            return {}
        scores = {name: getattr(one, "scores", {}) for name, one in self.curation}
        same_files = BASE_FAMILY if getattr(self.sources, family) == BASE_FAMILY else None
        return add_shared_scores(family, scores, same_files)

    def _scored_in(self, family: str, score: str) -> list[str]:
        """Return the families whose curation computes a named score for the documents of `family`.

        The score can come from the family itself, or from `t2i` if the documents are made from curated
        images.
        """
        families = dict.fromkeys([family, *(["t2i"] if family in WITH_TOPICS else [])])
        return [one for one in families if score in getattr(getattr(self.curation, one, None), "scores", {})]

    def _licensed_by(self, family: str) -> list[tuple[str, str]]:
        """Return (family, score name) for each licence score that applies to the documents of `family`."""
        return [
            (one, name)
            for one, section in self.curation
            for name, score in getattr(section, "scores", {}).items()
            if score._label == "licence" and one in self._scored_in(family, name)
        ]

    def _compared_with(self, score: Score) -> dict[str, Dataset | None]:
        """Return the benchmarks that a `builtin:benchmarks` score checks for overlap, or {} for others."""
        return score._builtin.among(self.benchmarks) if isinstance(score._builtin, Overlap) else {}

    def _curated_families(self) -> set[Family]:
        """Return the families (task types) for which the sources and the curation produce documents."""
        found, given = set[Family](), self.sources.given()
        for spec in FAMILY_SPECS:
            # A key that exists only to generate documents is refused without images, with its own message.
            may_generate = BASE_FAMILY in given or spec.generated_by != spec.enabled_by
            has_data = spec.name in given or BUILT_FROM.get(spec.name) in found
            if self._is_set(spec.enabled_by) and (
                has_data or (may_generate and self._is_set(spec.generated_by))
            ):
                found.add(spec.name)
        return found

    def _is_set(self, key: str | None) -> bool:
        """Return whether a dotted key is given, and its value is neither null nor zero."""
        value: Any = self if key else None
        for name in (key or "").split("."):
            value = value and getattr(value, name)
        return bool(value)
