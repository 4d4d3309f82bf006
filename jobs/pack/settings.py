"""Define the recipe sections for a stage's sequence packing and data subsets, and the job's settings."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.infra.outputs.document import Family
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.curate.scores.licence_settings import Licence
from nextscale.jobs.curate.scores.settings import Bounds

_COMPOSED = "in_context/composed"
"""The asset that lists the edits in each in-context document. It is an input of stages that mix these."""

LEFT_OUT = "left_out"
"""The key in the manifest of packs with the reason why `min_held_out` left out a family, by family."""

USAGE = "usage"
"""The key of the `Usage` in the manifest of packs. Only the packs of a stage with `readings` have it."""

CAPPED = "capped"
"""The key in the manifest of packs with the fraction of the tokens that `max_packs` left out, if any."""

CUT_TEXTS, PIECES = "cut_texts", "text_pieces"
"""The keys in the manifest of packs with the numbers of long texts and of their pieces, if there are any."""

PIECE = "piece"
"""The column with the number of each piece of a long text. Only catalogue files that list a piece have it."""


class Portion(Section):
    """A subset of documents with its own weight in the mixture. An omitted condition matches everything."""

    family: Family | None = None
    """The family (task type) of the subset's documents. Null: the family that the subset is named after."""
    level: str | None = None
    """The resolution level at which the subset is trained. Null: the stage's level."""
    sources: list[str] = Field(default=[])
    """The allowed sources: parts of a mix, folders or files, given as prefixes of record names."""
    topics: list[str] = Field(default=[])
    """The topics from `curation.t2i.topics` to select. A document must have one of them."""
    min_aesthetic: float | None = None
    """The minimum aesthetic score, on the scale of `curation.t2i.embedding.aesthetic`."""
    best: float | None = Field(default=None, gt=0, le=1)
    """The fraction of the family's documents to select, by the highest aesthetic scores (paper 3.2.4)."""
    scores: dict[str, Bounds] = Field(default={})
    """Bounds on the `scores` of the family's curation, by name. Documents without the score are left out."""
    licences: list[Licence] = Field(default=[])
    """The allowed licences, such as `cc-by`, which covers all its versions.

    This needs the score `builtin:licence`.
    """

    @property
    def has_conditions(self) -> bool:
        """Whether the portion filters its family's documents, instead of taking all of them."""
        return (
            bool(self.sources or self.topics or self.scores or self.licences or self.best)
            or self.min_aesthetic is not None
        )


class Packing(Section):
    """Sequence packing: the limits of a pack (packed sequence), and how packs are filled."""

    max_tokens: int = Field(ge=64)
    """The maximum sequence length of a pack, in tokens."""
    fill: float = Field(default=0.95, gt=0, le=1)
    """The compute budget of a pack, as a fraction of the cost of a pack that is full of average documents."""
    packer: Literal["balanced", "fixed_budget", "fixed_length"] = "balanced"
    """The packing algorithm.

    `balanced` gives all packs nearly the same compute. `fixed_budget` fills packs in order up to the compute
    budget or `max_tokens`, which is one reading of the paper's section 4. `fixed_length` fills packs in order
    up to `max_tokens` alone.
    """
    attention_cost: float = Field(default=1.0, gt=0)
    """The time that a device takes for an attention FLOP, relative to a FLOP of the weight matrices.

    `bench/tokens/fit_cost.py` measures it.
    """
    oversize: Literal["reject", "alone"] = "reject"
    """The treatment of a document that fits in `max_tokens` but costs more than the compute budget.

    `reject` leaves it out, and `alone` gives it a pack of its own. A plain text is cut into pieces instead
    of being left out.
    """
    held_out: float = Field(default=0.02, ge=0, le=0.5)
    """The fraction of documents held out for validation, on which no stage trains.

    Documents that share an image or a text are held out together, also across families. For millions of
    documents, 0.001 is enough.
    """
    min_held_out: int = Field(default=0, ge=0)
    """The number of documents of each family to hold out if `held_out` gives fewer, up to half of the family.

    Above 0, a family that has no documents, or cannot spare any, is left out of the mixture with a warning,
    and the other families are trained.
    """
    repeats: dict[str, Annotated[int, Field(ge=1)]] = Field(default={})
    """The maximum number of times that a document may be packed (upsampling), keyed by name in `mixture`.

    Repeating a scarce subset keeps it from limiting the others. A document repeats only after the whole
    subset has been packed. The default is 1.
    """
    repeat_scarce: bool = False
    """Whether to repeat scarce subsets as often as needed to pack every document, instead of `repeats`."""
    max_packs: int | None = Field(default=None, ge=1)
    """The approximate maximum number of training packs. Null: no limit.

    If there is more data, a random subset with the mixture's proportions is packed. A fit sets this to the
    number of packs that the stage can read.
    """
    compact: bool = False
    """Whether to avoid storing the same codes twice, in two ways.

    The copies of a repeated document divide its `tokens.views` among them. A stage whose packs would equal
    those of the previous stage gets hard links to that stage's files.
    """
    min_balance: float = Field(default=0.8, ge=0, le=1)
    """The minimum load balance, below which a check fails.

    The balance is the mean compute of a step's packs divided by their maximum, averaged over steps.
    """


class Rebalancing(Section):
    """The limit with which packing keeps a stage with `readings` from reading a small family too often."""

    max_oversampling: dict[str, float] | None
    """Each portion's limit on its share of the mixture, divided by its share of the data. None: no limit."""
    fixed: tuple[str, ...] = ()
    """The portions that are not the user's records, such as replay images. They keep their share."""


class Usage(Section):
    """How packs use the records of each portion of the mixture."""

    shares: dict[str, float]
    """Each portion's fraction of the tokens, after rebalancing."""
    limited: list[str]
    """The portions whose share is at the limit of rebalancing."""
    repeats: dict[str, float]
    """How often the packs hold the average record of each portion that is not fixed."""
    mean_repeats: float
    """The mean of `repeats`, weighted by each portion's tokens."""


class PackSettings(Section):
    """The settings of the job that builds `packs/<stage>`.

    The job's inputs are `tokens/<name>` (all drops at the stage's level) and `tokenizer/joint`. The packs
    of the earlier stages and the measures of test records are inputs too, because they bind the held-out
    side.
    """

    stage_name: str
    mixture: dict[str, float]
    portions: dict[str, Portion] = Field(default={})
    """The definitions of the portions that are subsets, by name. Any other name stands for a whole family."""
    dialogue: bool = False
    """Whether documents are packed as dialogues, with the chat template."""
    packing: Packing
    model: Model
    packs_per_step: int = 1
    """The number of packs per training step, which is used only for the balance metrics.

    The packs do not depend on it. Existing packs keep the metrics for the number that they were packed with.
    """
    forgotten: tuple[int, ...] = ()
    """The sample ids that were taken down with `nextscale forget`, which no pack may contain."""
    rebalancing: Rebalancing | None = None
    """The limit on each portion's share, if the stage has `readings`."""
    ancestors: tuple[str, ...] = ()
    """The folders in the home of the trainings that this stage, or an earlier one, goes on from."""
    same_as: str | None = None
    """The key of the previous stage's packs, if `packing.compact` lets this stage use their files."""
