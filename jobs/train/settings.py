"""A training stage's section of the recipe, and the settings of the job."""

from __future__ import annotations

import math
from collections.abc import Collection
from operator import not_
from typing import Annotated, Any, Literal, Self

from pydantic import ConfigDict, Field, model_validator

from nextscale.infra.document import Family
from nextscale.infra.families import FAMILIES
from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.models.settings import Model
from nextscale.jobs.pack.settings import Packing, Portion
from nextscale.jobs.tokenizer.settings import Level


class Change(Section):
    """What changes from some step of a stage on."""

    learning_rate: float = Field(gt=0)
    """The new peak learning rate."""


class Lora(Section):
    """Low-rank adaptation (LoRA, arXiv 2106.09685) of the decoder's layers, whose own weights are frozen."""

    rank: int = Field(default=16, ge=1, le=1024)
    """Rank of the update of each projection."""
    alpha: float | None = Field(default=None, gt=0)
    """The update is scaled by alpha / rank. Null: the rank."""
    targets: list[Literal["attention", "feed_forward"]] = Field(
        default=["attention", "feed_forward"], min_length=1
    )
    """The layers whose projections are adapted. Experts never are."""


class Stage(Section):
    """One training stage of the transformer (the paper's Table 2). With a nextscale model as
    `model.pretrained`, `level`, `dialogue`, `learning_rate` and `packing.max_tokens` default to what suits
    that model."""

    model_config = ConfigDict(use_attribute_docstrings=True)  # the launchpad shows them

    level: str
    """The resolution level to train at: a name in `levels`."""
    mixture: dict[str, Annotated[float, Field(ge=0)]] = Field(default={"t2i": 1.0})
    """Data mixture: the relative share of tokens of each family, or of each name in `select`."""
    select: dict[str, Portion] = Field(default={})
    """Named subsets with their own weight in `mixture`, such as `{best: {family: t2i, min_aesthetic: 6}}`.
    Documents that match none stay in their family's share."""
    dialogue: bool = False
    """Apply the chat template and compute the loss on answers only, as in supervised fine-tuning (SFT)."""
    drops: list[str] | None = Field(default=None, min_length=1)
    """Drops to train on, such as `t2i-0000`. Null: all, so a new drop restarts the training. A family of
    which no drop is named is read whole."""
    start_from: Annotated[str | None, Weights()] = None
    """Initial weights, instead of the previous stage's: an earlier stage, `pretrain_256`; one of its
    checkpoints with the optimizer state, `pretrain_256@5000` or `pretrain_256@best`; the average of several
    without it, `pretrain_256@4000+4500+5000`; or a nextscale model, as a folder or Hugging Face name."""
    trainable: Literal["new", "all", "connector", "head"] = "all"
    """Which weights are trained; the others are frozen. `new`: those added for images (the alignment stage).
    For alignment in two steps (3.2.2), `connector`: their input side, with the image embeddings; `head`:
    their output rows."""
    lora: Lora | None = Field(default=None, exclude_if=is_none)
    """Train a LoRA, such as `{rank: 16}`, instead of all weights. Those added for images are trained too if
    `trainable` names them, or if they were never trained. The stage's output is the merged model."""
    steps: int = Field(default=0, ge=0)
    """Optimizer steps. Set exactly one of `steps`, `tokens` and `epochs`."""
    tokens: float | None = Field(default=None, gt=0)
    """Token budget, such as `3.4e12`."""
    epochs: float | None = Field(default=None, gt=0)
    """Passes over all packs."""
    packs_per_step: int = Field(default=2, ge=1)
    """Global batch size, in packs (packed sequences). A worker with several accumulates their gradients."""
    workers: int = Field(default=2, ge=1)
    """Data-parallel workers, each with a GPU if there are any."""
    min_workers: int | None = Field(default=None, ge=1)
    """Elastic training: after a failure, continue with at least this many workers, and with all from the
    first checkpoint after they return. Null: always wait for all."""
    threads: int = Field(default=1, ge=1)
    """CPU threads per worker. Rounding depends on it, so it is never taken from the machine."""
    zero_stage: int = Field(default=1, ge=1, le=3)
    """DeepSpeed ZeRO stage. 1 shards the optimizer state, 2 also the gradients, 3 also the weights. If
    omitted, the lowest that fits the GPUs."""
    offload_optimizer: bool = False
    """Offload fp32 weights and optimizer state to the CPU and update them there, with `threads`: 12 bytes per
    parameter less on the GPUs, over all workers, but slower steps."""
    learning_rate: float = Field(ge=0)
    """Peak learning rate. With 0, the stage measures its losses and changes no weight."""
    new_learning_rate: float | None = Field(default=None, ge=0)
    """Peak learning rate of the weights added for images, on the same schedule; null: `learning_rate`."""
    embedding_learning_rate: float | None = Field(default=None, ge=0, exclude_if=is_none)
    """Peak learning rate of the text embeddings, on the same schedule, such as ten times `learning_rate`
    where most words are rare."""
    optimizer: Literal["adamw", "muon"] = Field(default="adamw", exclude_if=lambda name: name == "adamw")
    """`muon` updates the decoder's matrices with Muon, and the rest with AdamW. It is for small models: every
    worker holds all weights and computes in fp32, whatever `zero_stage` and `offload_optimizer` say."""
    warmup_steps: int = Field(default=20, ge=0)
    """Steps of linear learning rate warm-up."""
    final_learning_rate: float = Field(default=0.1, ge=0, le=1)
    """Learning rate at the last step, as a share of `learning_rate`."""
    decay: float = Field(default=1.0, ge=0, le=1)
    """Share of the steps, at the end, with cosine decay: 1 is a cosine schedule, 0.2 warmup-stable-decay.
    With 0 the rate stays at its peak, and a stage with more `steps` resumes where the shorter one ended."""
    restarts: list[Annotated[int, Field(ge=1)]] = Field(default=[], exclude_if=not_)
    """Steps at which the learning rate schedule ends, and starts again with a new warm-up (warm restarts).
    `nextscale continue` adds the end of the training that it extends."""
    changes: dict[Annotated[int, Field(ge=1)], Change] = Field(default={})
    """Changes by step, such as `{5000: {learning_rate: 5e-5}}` after a loss spike. Training resumes from the
    last checkpoint up to that step."""
    weight_decay: float = Field(default=0.05, ge=0)
    """Weight decay of matrices; norms and biases have none."""
    decay_embeddings: bool = False
    """Whether `weight_decay` also applies to embeddings."""
    caption_dropout: float = Field(default=0.1, ge=0, le=1)
    """Probability of dropping a caption, which trains classifier-free guidance (CFG)."""
    scale_reweight: float = Field(default=0.0, ge=0)
    """Loss reweighting towards coarse scales: alpha of eq. 2. The paper uses 0.9 from 512 pixels on."""
    gradient_checkpointing: bool = False
    """Recompute activations in the backward pass: far less memory for a third more compute. If omitted, it is
    on if the GPUs need it."""
    compile: bool = Field(default=False, exclude_if=not_)
    """Compile the layers on CPUs too, as always on GPUs. It needs a C++ compiler, and saves a few per cent
    of a long training. Rounding depends on it, so it is never chosen for you."""
    checkpoint_every: int = Field(default=200, ge=1)
    """Steps between checkpoints. The two newest are kept, and the one with the lowest validation loss."""
    keep_every: int | None = Field(default=None, ge=1)
    """Also keep a checkpoint every this many steps."""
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
        if sum(map(bool, (self.steps, self.tokens, self.epochs))) != 1:
            raise ValueError("a stage needs one of steps, tokens and epochs")
        if self.min_workers is not None and self.min_workers > self.workers:
            raise ValueError(f"min_workers is above workers: {self.min_workers} and {self.workers}")
        return self

    @model_validator(mode="after")
    def _changes_have_a_rate(self) -> Self:
        if self.changes and not self.learning_rate:
            raise ValueError("changes need a learning_rate above 0")
        return self

    def on(self, packs: int, tokens: int) -> Self:
        """The stage with the number of steps that it takes on so many packs with so many tokens."""
        if self.steps:
            return self
        epochs = self.epochs or (self.tokens or 0) / tokens
        steps = round(epochs * packs / self.packs_per_step, 6)  # 1.12 * 100 / 8 is a little more than 14
        return self.model_copy(update={"steps": max(1, math.ceil(steps)), "tokens": None, "epochs": None})

    def cycle(self, step: int) -> range:
        """The steps between two `restarts` that a step is among, all counted from 0."""
        restarts = [one for one in self.restarts if one < self.steps]
        start = max((one for one in restarts if one <= step), default=0)
        return range(start, min((one for one in restarts if one > step), default=self.steps))

    def starts_from(self, stages: Collection[str]) -> tuple[str, tuple[int, ...]] | None:
        """The stage to start from, if `start_from` names one of `stages`, and the steps of its checkpoints.

        Without steps, it is the end of that stage.
        """
        name, mark, steps = (self.start_from or "").partition("@")
        found = steps_in(steps)
        if name not in stages or (mark and not found):
            return None
        return name, found

    @property
    def portions(self) -> dict[str, Portion]:
        """What the mixture consists of, by name, each with its family and level."""
        found = {}
        for name, weight in self.mixture.items():
            if weight > 0:
                one = self.select.get(name, Portion())
                own = {"family": one.family or name, "level": one.level or self.level}
                found[name] = one.model_copy(update=own)
        return found

    @property
    def levels(self) -> tuple[str, ...]:
        """The levels it trains on, in order."""
        return tuple(dict.fromkeys(str(one.level) for one in self.portions.values()))

    def levels_of(self, family: Family) -> tuple[str, ...]:
        """The levels at which it trains on a family, in order."""
        return tuple(dict.fromkeys(str(one.level) for one in self.portions.values() if one.family == family))


def with_one_length(recipe: dict[str, Any], overridden: Collection[str]) -> dict[str, Any]:
    """A recipe's values, in which the last `--set` of `steps`, `tokens` or `epochs` replaces the others."""
    if not isinstance(recipe.get("stages"), dict):
        return recipe
    stages, lengths = dict(recipe["stages"]), {"steps", "tokens", "epochs"}
    for name, stage in stages.items():
        keys = (key.removeprefix(f"stages.{name}.") for key in overridden if isinstance(stage, dict))
        if given := [key for key in keys if key in lengths and stage.get(key) not in (None, "0", 0)]:
            stages[name] = {key: value for key, value in stage.items() if key not in lengths - {given[-1]}}
    return recipe | {"stages": stages}


BEST = -1
"""In place of a step: that of the checkpoint with the lowest held-out loss."""


def steps_in(text: str) -> tuple[int, ...]:
    """The steps of checkpoints in `5000`, `4000+4500+5000` or `best`; none if a text is anything else."""
    if text == "best":
        return (BEST,)
    steps = text.split("+")
    return tuple(map(int, steps)) if all(step.isdecimal() for step in steps) else ()


_LOSSY_FROM, _ALL_PACKS = 500_000_000, "learnt_from_all_packs"
"""With more weights that learn, release 0.1.1 could lose packs; later ones put this key into the manifest."""

HOW_IT_RUNS = frozenset(
    {
        "workers",
        "min_workers",
        "threads",
        "zero_stage",
        "offload_optimizer",
        "gradient_checkpointing",
        "compile",
        "checkpoint_every",
        "keep_every",
    }
)
"""Settings of a stage that change the speed and the rounding, but not what is trained."""

IN_PACKS = frozenset({"level", "mixture", "select", "drops", "dialogue", "packing"})
"""Settings of a stage that only its packs depend on, which are an input of the training."""

SCHEDULE = frozenset(
    {"steps", "tokens", "epochs"}
    | {"learning_rate", "warmup_steps", "final_learning_rate", "decay", "restarts", "changes"}
)
"""Settings of a stage that determine the number of steps and the learning rate of each."""


class Previews(Section):
    """What a stage samples while it trains."""

    evaluation: Evaluation
    level: Level
    seed: int
    captioned: list[str]
    """Folders of `t2i/captioned`, if the prompts are captions."""


class TrainSettings(Section):
    """training/<stage>, inputs packs/<stage>, tokenizer/joint and the previous stage, if any."""

    stage_name: str
    stage: Stage
    model: Model
    needed: tuple[int, ...] = ()
    """Steps that later stages start from."""
    previews: Previews | None = Field(default=None, exclude_if=is_none)
    """Added at launch, as they are no part of the result."""

    def keeps(self, step: int) -> bool:
        """Whether the checkpoint after so many steps stays, however many follow."""
        stage, every = self.stage, self.stage.keep_every
        # A longer training is the same up to the decay.
        stable = stage.steps - round(stage.decay * stage.steps)
        is_last_stable = stage.decay > 0 and step == stable - stable % stage.checkpoint_every
        return step in self.needed or is_last_stable or (every is not None and step % every == 0)
