"""Define the recipe section of a training stage, and the settings of the job that trains a stage."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Annotated, Literal, Self

from pydantic import ConfigDict, Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.infra.families import FAMILIES
from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.models.settings import Model, SmallDecoderName
from nextscale.jobs.common.training.checkpoints.settings import steps_in
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS, OptimizerName
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.pack.settings import Packing, Portion
from nextscale.model.levels import Level

MIN_RISE, MIN_RISE_NATS = 0.03, 0.05
"""The smallest rise of a family's held-out loss that counts, as a fraction of an earlier loss and in nats."""

Probability = Annotated[float, Field(ge=0, le=1)]
_Times = Annotated[float, Field(gt=0, le=1e6)]


class Change(Section):
    """A change of a stage's settings that applies from a given step on."""

    learning_rate: float = Field(gt=0)
    """The new peak learning rate."""


class Lora(Section):
    """Low-rank adaptation (LoRA, arXiv 2106.09685) of the decoder's layers, whose own weights are frozen."""

    rank: int = Field(default=16, ge=1, le=1024)
    """The rank of the update to each projection."""
    alpha: float | None = Field(default=None, gt=0)
    """The LoRA scaling factor: the update is multiplied by alpha / rank. Null: equal to the rank."""
    targets: list[Literal["attention", "feed_forward"]] = Field(
        default=["attention", "feed_forward"], min_length=1
    )
    """The layers whose projections are adapted. Experts are never adapted."""


class Readings(Section):
    """The length of a stage in readings of its records, and the limit that protects a small family.

    If the previous stage had `readings` and the same number of packs, the stage goes on with the packs that
    the previous stage has not read. Replay images do not count as records.
    """

    mean: _Times
    """How often the average record is read, weighted by its tokens. The mixture reads some families more."""
    max: _Times | dict[str, _Times]
    """How often the records of any one family may be read.

    A mapping such as `{t2i: 12}` gives the limit by the name in `mixture`, and limits the others to `mean`.
    Packing lowers the weight of a family that would be read more often, and gives the rest to the others. A
    longer training than `mean` asks for raises the readings of all families in proportion.
    """
    min_steps: int = Field(default=1, ge=1)
    """The least number of steps, however few records there are."""
    max_steps: int | None = Field(default=None, ge=1)
    """The greatest number of steps. Null: no limit."""
    rebalance: bool = True
    """Whether packing may lower a family's weight for `max`. Otherwise the run only warns.

    It becomes false if `--set`, a variant or the web UI gives another weight above 0 in `mixture`.
    """

    def get_limit(self, name: str) -> float:
        """Return how often the records of a family, or of another name in the mixture, may be read."""
        return self.max.get(name, self.mean) if isinstance(self.max, dict) else self.max

    def limit_oversampling(self, names: Collection[str]) -> dict[str, float] | None:
        """Return each name's limit on its share of the mixture, divided by its share of the data.

        The result is None without `rebalance`.
        """
        ratios = {name: max(1e-6, round(self.get_limit(name) / self.mean, 6)) for name in names}
        return ratios if self.rebalance else None

    def count_steps(self, steps_per_reading: float) -> int:
        """Return the number of steps for `mean` readings, before `min_steps` and `max_steps` apply."""
        return max(1, math.ceil(round(self.mean * steps_per_reading, 6)))


_WHOLE_FAMILY = Portion()

_MIN_CHECKPOINTS, _MIN_CHECKPOINT_STEPS = 4, 25
"""A stage whose length follows its data saves this many checkpoints, if they are this many steps apart."""


class Stage(Section):
    """One training stage of the transformer (the paper's Table 2).

    If `model.pretrained` is a nextscale model, `level`, `dialogue`, `learning_rate` and `packing.max_tokens`
    default to values that suit that model.
    """

    model_config = ConfigDict(use_attribute_docstrings=True)  # Dagster's launchpad shows the docstrings

    level: str
    """The resolution level to train at: a name in `levels`."""
    mixture: dict[str, Annotated[float, Field(ge=0)]] = Field(default={"t2i": 1.0})
    """The data mixture: the relative share of tokens for each family, or each subset named in `select`."""
    select: dict[str, Portion] = Field(default={})
    """Named subsets of documents, each with its own weight in `mixture`.

    An example is `{best: {family: t2i, min_aesthetic: 6}}`. Documents that match no subset count towards
    their family's weight.
    """
    dialogue: bool = False
    """Whether to apply the chat template and compute the loss on answers only, as in SFT."""
    drops: list[str] | None = Field(default=None, min_length=1)
    """The drops (data partitions) to train on, such as `t2i-0000`.

    Null: all drops, so adding a drop restarts the training. If the list names no drop of a family, all drops
    of that family are used.
    """
    start_from: Annotated[str | None, Weights()] = None
    """The initial weights, instead of those of the previous stage.

    Name an earlier stage (`pretrain_256`), one of its checkpoints with the optimizer state
    (`pretrain_256@5000` or `pretrain_256@best`), the average of several checkpoints without the optimizer
    state (`pretrain_256@4000+4500+5000`), or a nextscale model as a folder or Hugging Face name.
    """
    resume_from: str | None = Field(default=None, pattern=r"^[0-9a-f]{16}@[1-9][0-9]{0,9}$")
    """A checkpoint of this stage in the home, as `<fingerprint>@<step>`, from which to go on with other data.

    `nextscale continue` sets it if the data has changed. The training keeps the checkpoint's weights,
    optimizer state and step count, and needs no earlier stage to be trained again.
    """
    trainable: Literal["new", "all", "connector", "head"] = "all"
    """The weights to train; all others are frozen.

    `new` trains the weights added for images (the alignment stage). For alignment in two steps (paper 3.2.2),
    `connector` trains only their input side, including the image embeddings, and `head` trains only their
    output rows.
    """
    lora: Lora | None = None
    """The settings of a LoRA to train instead of all weights, such as `{rank: 16}`.

    The weights added for images are trained too, if `trainable` names them or if they have never been
    trained. With `dialogue`, so are the rows of the chat markers. The stage's output is the merged model.
    """
    steps: int = Field(default=0, ge=0)
    """The number of optimizer steps. Set one of `steps`, `tokens` and `epochs`, or else `readings`."""
    tokens: float | None = Field(default=None, gt=0)
    """The length of the stage as a token budget, such as `3.4e12`."""
    epochs: float | None = Field(default=None, gt=0)
    """The length of the stage as a number of passes over all packs."""
    readings: Readings | None = None
    """A length that follows the data, such as `{mean: 4, max: 12}`. `steps`, `tokens` and `epochs` win."""
    packs_per_step: int = Field(default=2, ge=1)
    """The global batch size, in packs (packed sequences).

    A worker with several packs accumulates their gradients.
    """
    workers: int = Field(default=2, ge=1)
    """The number of data-parallel workers. Each worker gets one GPU if there are GPUs."""
    min_workers: int | None = Field(default=None, ge=1)
    """The minimum number of workers with which training continues after a failure (elastic training).

    Missing workers rejoin at the first checkpoint after their resources return. Null: always wait for all
    workers.
    """
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads per worker. It affects rounding, so it is never derived from the machine."""
    zero_stage: int = Field(default=1, ge=1, le=3)
    """The DeepSpeed ZeRO stage: 1 shards the optimizer state, 2 also the gradients, and 3 also the weights.

    If omitted, it is the lowest stage that fits into the GPUs' memory.
    """
    offload_optimizer: bool | None = False
    """Whether to keep the fp32 weights and optimizer state in CPU memory, and update them there.

    This saves 12 bytes of GPU memory per parameter, summed over all workers, but slows the steps. The update
    uses `threads` threads. Null: only if nothing else makes the stage fit into the GPUs' memory.
    """
    learning_rate: float = Field(ge=0)
    """The peak learning rate. With 0, the stage only measures its losses and changes no weights."""
    new_learning_rate: float | None = Field(default=None, ge=0)
    """The peak learning rate of the weights added for images, on the same schedule. Null: `learning_rate`.

    In a model wider than 256, the matrices that read the hidden width get 256 / width of this rate.
    """
    embedding_learning_rate: float | None = Field(default=None, ge=0)
    """The peak learning rate of the text embeddings, on the same schedule. Null: `learning_rate`.

    If most words are rare, try ten times `learning_rate`. 0 freezes the embeddings, which then need no
    gradient or optimizer state. With `dialogue`, the rows of the chat markers still learn at `learning_rate`.
    """
    optimizer: OptimizerName = "adamw"
    """The optimizer. `muon` updates the decoder's matrices with Muon, and all other weights with AdamW.

    Muon is meant for small models: every worker holds all weights in fp32, regardless of `zero_stage` and
    `offload_optimizer`. `sharded_muon` computes the same updates under DeepSpeed, which shards the optimizer
    state. It needs `zero_stage` 1 or 2, without `offload_optimizer`.
    """
    warmup_steps: int | None = Field(default=None, ge=0)
    """The number of steps of linear learning rate warm-up. Null: 20, but at most half of the stage."""
    final_learning_rate: float = Field(default=0.1, ge=0, le=1)
    """The learning rate at the last step, as a fraction of `learning_rate`."""
    decay: float = Field(default=1.0, ge=0, le=1)
    """The fraction of the steps, at the end of the stage, in which the learning rate follows a cosine decay.

    1 gives a cosine schedule, and 0.2 gives warmup-stable-decay. With 0 the rate stays at its peak, so
    raising `steps` later resumes where the shorter training ended.
    """
    restarts: list[Annotated[int, Field(ge=1)]] = Field(default=[])
    """The steps at which the learning rate schedule ends and begins again with a new warm-up (warm restarts).

    `nextscale continue` adds the last step of the training that it extends.
    """
    changes: dict[Annotated[int, Field(ge=1)], Change] = Field(default={})
    """Changes of settings keyed by step, such as `{5000: {learning_rate: 5e-5}}` after a loss spike.

    Training resumes from the last checkpoint at or before that step.
    """
    weight_decay: float = Field(default=0.05, ge=0)
    """The weight decay of matrices. Norms and biases are not decayed."""
    decay_embeddings: bool = False
    """Whether `weight_decay` also applies to embeddings."""
    caption_dropout: Probability | dict[Family, Probability] = 0.1
    """The probability of dropping a caption, which trains the model for classifier-free guidance (CFG).

    A mapping such as `{t2i: 0.1}` gives the probability for each family, and the other families keep their
    texts. Without its instruction, an edit looks like a video in which anything can happen.
    """
    scale_reweight: float = Field(default=0.0, ge=0)
    """The exponent that reweights the loss towards coarse scales: alpha in the paper's equation 2.

    The paper uses 0.9 at 512 pixels and above.
    """
    gradient_checkpointing: bool = False
    """Whether to recompute activations in the backward pass, for far less memory and a third more compute.

    If omitted, it is turned on when the GPUs need it. A GPU then recomputes only as many layers as its memory
    requires.
    """
    compile: bool = False
    """Whether to compile the layers on CPUs too. On GPUs they are always compiled.

    Compiling needs a C++ compiler, and saves a few per cent of a long training's time. It affects rounding,
    so it is never turned on automatically.
    """
    cpu_precision: Literal["fp32", "bf16"] = "fp32"
    """The precision of matrix products on a CPU.

    `bf16` is faster only with native instructions, so the recipe `photos` chooses it by the machine.
    """
    gpu_precision: Literal["auto", "fp32"] = "auto"
    """The precision of matrix products on a GPU.

    `auto` is bf16, or fp16 with loss scaling on a GPU that has no bf16, such as a T4. Set `fp32` if the model
    overflows in fp16. The training then resumes from its last checkpoint.
    """
    checkpoint_every: int = Field(default=200, ge=1)
    """The number of steps between checkpoints.

    The two newest checkpoints are kept, and those with the lowest validation loss, overall and by family.
    If `readings` gives a short training, the interval shrinks to a quarter of the steps, but not below 25.
    """
    keep_every: int | None = Field(default=None, ge=1)
    """The interval, in steps, of additional checkpoints that are kept permanently."""
    packing: Packing

    @model_validator(mode="after")
    def _check(self) -> Self:
        if not self.portions:
            raise ValueError("mixture: nothing has a weight above 0")
        for name in self.mixture:
            if name not in self.select and name not in FAMILIES:
                known = ", ".join([*FAMILIES, *self.select])
                raise ValueError(
                    f"mixture names {name!r}, which is neither a family nor in `select`: {known}"
                )
        for name, one in self.select.items():
            if name not in self.mixture:
                raise ValueError(f"select names {name!r}, which has no weight in `mixture`")
            if one.family is None and name not in FAMILIES:
                raise ValueError(f"select.{name} needs a family: {', '.join(FAMILIES)}")
        if unknown := sorted(self.packing.repeats.keys() - self.mixture.keys()):
            raise ValueError(f"packing.repeats names {unknown[0]!r}, which is not in `mixture`")
        if self.min_workers is not None and self.min_workers > self.workers:
            raise ValueError(f"min_workers is above workers: {self.min_workers} and {self.workers}")
        return self

    @model_validator(mode="after")
    def _check_length(self) -> Self:
        lengths = sum(map(bool, (self.steps, self.tokens, self.epochs)))
        if lengths > 1 or not (lengths or self.readings):
            raise ValueError("a stage needs one of steps, tokens and epochs, or else readings")
        limits = self.readings.max if self.readings and isinstance(self.readings.max, dict) else {}
        if unknown := sorted(limits.keys() - {*FAMILIES, *self.mixture}):
            raise ValueError(f"readings.max names {unknown[0]!r}, which is no family and not in `mixture`")
        return self

    @model_validator(mode="after")
    def _changes_have_a_rate(self) -> Self:
        if self.changes and not self.learning_rate:
            raise ValueError("changes need a learning_rate above 0")
        return self

    @model_validator(mode="after")
    def _check_optimizer(self) -> Self:
        if not (spec := OPTIMIZERS[self.optimizer]).accepts(self.zero_stage, bool(self.offload_optimizer)):
            setting = (
                f"zero_stage {self.zero_stage}"
                if self.zero_stage > spec.max_zero_stage
                else "offload_optimizer"
            )
            raise ValueError(f"optimizer {self.optimizer} does not support {setting}. Use adamw")
        return self

    @model_validator(mode="after")
    def _check_resume_from(self) -> Self:
        if self.resume_from and self.steps <= self.resumed_steps:
            raise ValueError(
                f"resume_from goes on after step {self.resumed_steps}, so steps must be higher. "
                "To train from step 1, set resume_from to null"
            )
        return self

    @property
    def resumed_steps(self) -> int:
        """The number of steps that the training takes over through `resume_from`, or 0."""
        return int(self.resume_from.partition("@")[2]) if self.resume_from else 0

    def locate_resumed_run(self, output: str) -> str | None:
        """Return the folder of the training that `resume_from` names, given this training's folder."""
        return (
            self.resume_from
            and f"{output.rstrip('/').rpartition('/')[0]}/{self.resume_from.partition('@')[0]}"
        )

    @property
    def trains_language_model(self) -> bool:
        """Whether the stage changes the weights that process text, directly or through a LoRA."""
        return bool(self.learning_rate and (self.trainable == "all" or self.lora))

    @property
    def has_explicit_length(self) -> bool:
        """Whether `steps`, `tokens` or `epochs` is set, so that `readings` does not decide the length."""
        return bool(self.steps or self.tokens or self.epochs)

    def on(self, packs: int, tokens: int, mean_repeats: float = 1.0) -> Self:
        """Return the stage with its length converted to `steps`, given the size of its dataset.

        `packs` and `tokens` are the total numbers of packs and tokens in the dataset. `mean_repeats` is how
        often the packs hold the average record.
        """
        if self.steps:
            return self
        if (readings := self.readings) and not self.has_explicit_length:
            count = max(readings.min_steps, readings.count_steps(packs / self.packs_per_step / mean_repeats))
            count = min(count, readings.max_steps or count)
            every = min(self.checkpoint_every, max(_MIN_CHECKPOINT_STEPS, -(-count // _MIN_CHECKPOINTS)))
            return self.model_copy(update={"steps": count, "checkpoint_every": every})
        epochs = self.epochs or (self.tokens or 0) / tokens
        # Round first, because in floating point 1.12 * 100 / 8 is slightly more than 14.
        steps = round(epochs * packs / self.packs_per_step, 6)
        return self.model_copy(update={"steps": max(1, math.ceil(steps)), "tokens": None, "epochs": None})

    def cycle(self, step: int) -> range:
        """Return the range of steps between two `restarts` that contains `step`. Steps are counted from 0."""
        restarts = [one for one in self.restarts if one < self.steps]
        start = max((one for one in restarts if one <= step), default=0)
        return range(start, min((one for one in restarts if one > step), default=self.steps))

    def starts_from(self, stages: Collection[str]) -> tuple[str, tuple[int, ...]] | None:
        """Parse `start_from` into a stage name and checkpoint steps, if it names one of `stages`.

        An empty tuple of steps stands for the end of that stage.
        """
        name, mark, steps = (self.start_from or "").partition("@")
        found = steps_in(steps)
        if name not in stages or (mark and not found):
            return None
        return name, found

    @property
    def portions(self) -> dict[str, Portion]:
        """The data subsets with a positive mixture weight, by name, with family and level filled in."""
        found = {}
        for name, weight in self.mixture.items():
            if weight > 0:
                one = self.select.get(name, _WHOLE_FAMILY)
                own = {"family": one.family or name, "level": one.level or self.level}
                found[name] = one.model_copy(update=own)
        return found

    @property
    def levels(self) -> tuple[str, ...]:
        """The distinct resolution levels that the stage trains at, in the order of the mixture."""
        return tuple(dict.fromkeys(str(one.level) for one in self.portions.values()))

    def levels_of(self, family: Family) -> tuple[str, ...]:
        """Return the distinct resolution levels at which the stage trains on a family, in mixture order."""
        return tuple(dict.fromkeys(str(one.level) for one in self.portions.values() if one.family == family))


HOW_IT_RUNS = frozenset(
    {
        "workers",
        "min_workers",
        "threads",
        "zero_stage",
        "offload_optimizer",
        "gradient_checkpointing",
        "compile",
        "cpu_precision",
        "gpu_precision",
        "checkpoint_every",
        "keep_every",
    }
)
"""The stage settings that affect speed and rounding, but not what the model is trained on or how."""

IN_PACKS = frozenset({"level", "mixture", "select", "drops", "dialogue", "packing"})
"""The stage settings that affect the training only through its input, the packs."""

SCHEDULE = frozenset(
    {"steps", "tokens", "epochs", "readings"}
    | {"learning_rate", "warmup_steps", "final_learning_rate", "decay", "restarts", "changes"}
)
"""The stage settings that determine the number of steps and the learning rate of each step."""


class Previews(Section):
    """The settings for the sample images that a stage generates during training."""

    evaluation: Evaluation
    level: Level
    seed: int
    captioned: list[str]
    """The output folders of `t2i/captioned`, if the sample prompts are taken from training captions."""
    small_decoder: SmallDecoderName = None
    at_checkpoints: bool = True
    """Whether every checkpoint gets samples, besides the steps that the clock selects."""


class TrainSettings(Section):
    """The settings of the job that builds `training/<stage>`.

    The job's inputs are `packs/<stage>`, `tokenizer/joint` and the previous stage, if there is one.
    """

    stage_name: str
    stage: Stage
    model: Model
    distillation: float = 0.0
    """The recipe's `replay.texts.distillation` if the stage's texts are replay texts, and otherwise 0."""
    needed: tuple[int, ...] = ()
    """The steps whose checkpoints must be kept, because later stages start from them."""
    previews: Previews | None = None
    """The settings for sample images. They are added at launch, because they do not affect the result."""

    def keeps(self, step: int) -> bool:
        """Return whether the checkpoint after `step` steps is kept, however many newer ones follow."""
        stage, every = self.stage, self.stage.keep_every
        # Keep the last checkpoint before the decay begins, because a longer training can resume from it.
        stable = stage.steps - round(stage.decay * stage.steps)
        is_last_stable = stage.decay > 0 and step == stable - stable % stage.checkpoint_every
        return step in self.needed or is_last_stable or (every is not None and step % every == 0)
