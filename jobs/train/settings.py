"""A training stage's section of the recipe, and the settings of the job."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Annotated, Literal, Self, get_args

from pydantic import ConfigDict, Field, model_validator

from nextscale.infra.document import Family
from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.models.settings import Model
from nextscale.jobs.pack.settings import Packing, Portion


class Change(Section):
    """What is different from some step of a stage on."""

    learning_rate: float = Field(gt=0)


class Lora(Section):
    """Low-rank adaptation (arXiv 2106.09685) of the decoder's layers, whose own weights are frozen."""

    rank: int = Field(default=16, ge=1, le=1024)
    alpha: float | None = Field(default=None, gt=0)
    """The update is scaled by alpha / rank. Null: the rank."""
    targets: list[Literal["attention", "feed_forward"]] = Field(
        default=["attention", "feed_forward"], min_length=1
    )
    """The layers whose projections are adapted. Experts never are."""


class Stage(Section):
    """One training stage (the paper's Table 2)."""

    model_config = ConfigDict(use_attribute_docstrings=True)  # the launchpad shows them

    level: str
    mixture: dict[str, Annotated[float, Field(ge=0)]] = Field(default={"t2i": 1.0})
    """The weight of each family, or of what `select` names: its share of the tokens, relative to the
    others'."""
    select: dict[str, Portion] = Field(default={})
    """Documents with a share of their own, by name, such as `{best: {family: t2i, min_aesthetic: 6}}`. Those
    that meet no conditions are left to their whole family."""
    dialogue: bool = False
    """Whether documents are dialogues, as in fine-tuning: the text tokenizer's markers separate questions
    from answers, and only answers are learnt."""
    drops: list[str] | None = Field(default=None, min_length=1)
    """Drops to train on, such as `t2i-0000`; null: all, so that new drops require a new training. Families of
    which none is named are read whole."""
    start_from: Annotated[str | None, Weights()] = None
    """What to start from, instead of the stage before: an earlier one, `pretrain_256`, or its checkpoint of
    some step, `pretrain_256@5000`, with its moments; or the mean weights of several, without moments,
    `pretrain_256@4000+4500+5000`; or a model of ours, as a folder or by its name on Hugging Face."""
    trainable: Literal["new", "all", "connector", "head"] = "all"
    """`new`: only the weights added for images; the alignment stage. For alignment in two steps (3.2.2),
    `connector`: those of them on the input side, with the image embeddings; `head`: their output rows."""
    lora: Lora | None = Field(default=None, exclude_if=is_none)
    """Train a LoRA, such as `{rank: 16}`, instead of the weights. Those added for images learn beside it if
    `trainable` names them, or if they were never trained. The stage publishes the merged model."""
    steps: int = Field(default=0, ge=0)
    """How long to train; 0 if `tokens` or `epochs` say so."""
    tokens: float | None = Field(default=None, gt=0)
    """How many tokens to train on, such as `3.4e12`."""
    epochs: float | None = Field(default=None, gt=0)
    """How often to train on all packs."""
    packs_per_step: int = Field(default=2, ge=1)
    """Over all workers."""
    workers: int = Field(default=2, ge=1)
    """Processes that share each step, each with a GPU if there are any."""
    min_workers: int | None = Field(default=None, ge=1)
    """How many workers are enough. While machines are lost, training goes on with those that are left, and
    from the first checkpoint after they are back with all. Null always waits for all."""
    threads: int = Field(default=1, ge=1)
    """CPU threads of each worker. Rounding depends on it, so it is set here and never by the machine."""
    zero_stage: int = Field(default=1, ge=1, le=3)
    """What DeepSpeed shards over the workers. 1: moments; 2: also gradients; 3: also weights. Left out, it
    is the lowest that fits the GPUs."""
    offload_optimizer: bool = False
    """Keep fp32 weights and moments in the CPU's memory and update them there, with `threads`: 12 bytes per
    weight less on the GPUs, over all workers, but slower steps."""
    learning_rate: float = Field(ge=0)
    """With 0, the stage measures its losses and changes no weight."""
    new_learning_rate: float | None = Field(default=None, ge=0)
    """Of the weights added for images, if they should learn faster than those of a published language model.
    It rises and falls with `learning_rate`."""
    embedding_learning_rate: float | None = Field(default=None, ge=0, exclude_if=is_none)
    """Of the text embeddings, such as ten times `learning_rate` where most words are rare. It rises and falls
    with `learning_rate`."""
    optimizer: Literal["adamw", "muon"] = Field(default="adamw", exclude_if=lambda name: name == "adamw")
    """`muon` updates the decoder's matrices with Muon, and the rest with AdamW. It is for small models: every
    worker holds all weights and computes in fp32, whatever `zero_stage` and `offload_optimizer` say."""
    warmup_steps: int = Field(default=20, ge=0)
    final_learning_rate: float = Field(default=0.1, ge=0, le=1)
    """At the last step, as a share of `learning_rate`."""
    decay: float = Field(default=1.0, ge=0, le=1)
    """Share of the steps, at the end, over which the learning rate falls along a cosine. With 0 it stays at
    its peak, and a stage with more `steps` continues where the shorter one ended."""
    changes: dict[Annotated[int, Field(ge=1)], Change] = Field(default={})
    """What changes after some steps, such as `{5000: {learning_rate: 5e-5}}` where the loss rose. Training
    continues from the last checkpoint before."""
    weight_decay: float = Field(default=0.05, ge=0)
    """Of matrices; norms and biases do not decay."""
    decay_embeddings: bool = False
    """Whether `weight_decay` also applies to embeddings."""
    caption_dropout: float = Field(default=0.1, ge=0, le=1)
    """Share of captions left out, for classifier-free guidance."""
    scale_reweight: float = Field(default=0.0, ge=0)
    """Alpha of eq. 2; the paper uses 0.9 from the 512-level on."""
    gradient_checkpointing: bool = False
    """Keep only the layer inputs for the backward pass: far less memory for a third more compute. Left
    out, it is on if the GPUs need it."""
    checkpoint_every: int = Field(default=200, ge=1)
    """Steps between two checkpoints. The two newest stay, and the one with the lowest loss of held-out
    documents."""
    keep_every: int | None = Field(default=None, ge=1)
    """Also keep a checkpoint of every so many steps."""
    packing: Packing

    @model_validator(mode="after")
    def _check(self) -> Self:
        if not self.portions:
            raise ValueError("mixture: nothing has a weight above 0")
        families = get_args(Family)
        for name in self.mixture:
            if name not in self.select and name not in families:
                known = ", ".join([*families, *self.select])
                raise ValueError(
                    f"mixture names {name!r}, which is neither a family nor in `select`: {known}"
                )
        for name, one in self.select.items():
            if name not in self.mixture:
                raise ValueError(f"select names {name!r}, which has no weight in `mixture`")
            if one.family is None and name not in families:
                raise ValueError(f"select.{name} needs a family: {', '.join(families)}")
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


def steps_in(text: str) -> tuple[int, ...]:
    """The steps of checkpoints in a text such as `5000` or `4000+4500+5000`; none if it is anything else."""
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
        "checkpoint_every",
        "keep_every",
    }
)
"""Settings of a stage that change the speed and the rounding, but not what is trained."""

IN_PACKS = frozenset({"level", "mixture", "select", "drops", "dialogue", "packing"})
"""Settings of a stage that only its packs depend on, which are an input of the training."""

SCHEDULE = frozenset(
    {"steps", "tokens", "epochs", "learning_rate", "warmup_steps", "final_learning_rate", "decay", "changes"}
)
"""Settings of a stage that determine the number of steps and the learning rate of each."""


class TrainSettings(Section):
    """training/<stage>, inputs packs/<stage>, tokenizer/joint and the previous stage, if any."""

    stage_name: str
    stage: Stage
    model: Model
    needed: tuple[int, ...] = ()
    """Steps that later stages start from."""

    def keeps(self, step: int) -> bool:
        """Whether the checkpoint after so many steps stays, however many follow."""
        every = self.stage.keep_every
        return step in self.needed or (every is not None and step % every == 0)
