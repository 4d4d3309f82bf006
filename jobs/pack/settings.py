"""How documents become packs of equal compute: a section of each stage, and the settings of the job."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.document import Family
from nextscale.infra.section import Section, _is_empty
from nextscale.jobs.curate.scores.licence_settings import Licence
from nextscale.jobs.curate.scores.settings import Bounds
from nextscale.jobs.models.settings import Model

_COMPOSED = "in_context/composed"
"""An input of stages that mix its documents: it says which edits each shows."""


class Portion(Section):
    """A subset of documents with its own weight in the mixture. An omitted condition matches all."""

    family: Family | None = None
    """The family (task type) of its documents. Null: the one that the subset is named after."""
    level: str | None = None
    """Its resolution level. Null: the stage's."""
    sources: list[str] = Field(default=[])
    """Where the documents are from: parts of a mix, folders or files, as prefixes of record names."""
    topics: list[str] = Field(default=[])
    """Topics of `curation.t2i.topics`, one of which a document must have."""
    min_aesthetic: float | None = None
    """Minimum aesthetic score, on the scale of `curation.t2i.embedding.aesthetic`."""
    scores: dict[str, Bounds] = Field(default={}, exclude_if=_is_empty)
    """Limits for the `scores` of the family's curation, by name. Documents without the score are left out."""
    licences: list[Licence] = Field(default=[], exclude_if=_is_empty)
    """Licences such as `cc-by`, which stands for all its versions. Needs a score `builtin:licence`."""

    @property
    def has_conditions(self) -> bool:
        """Whether it is only a part of its family."""
        return (
            bool(self.sources or self.topics or self.scores or self.licences)
            or self.min_aesthetic is not None
        )


class Packing(Section):
    """Sequence packing: the limits of a pack (packed sequence), and how packs are filled."""

    max_tokens: int = Field(ge=64)
    """Maximum sequence length of a pack, in tokens."""
    fill: float = Field(default=0.95, gt=0, le=1)
    """Compute budget of a pack, as a share of the cost of a pack full of average documents."""
    packer: Literal["balanced", "fixed_budget", "fixed_length"] = "balanced"
    """`balanced`: all packs have nearly the same compute; `fixed_budget`: filled in order up to the budget or
    the cap, one reading of the paper's section 4; `fixed_length`: filled in order up to the cap alone."""
    attention_cost: float = Field(default=1.0, gt=0)
    """How many times longer a device takes for a FLOP of attention than for one of the weight matrices;
    `bench/tokens/fit_cost.py` fits it."""
    oversize: Literal["reject", "alone"] = "reject"
    """What to do with a document within the token cap that costs more than the budget: `alone` gives it its
    own pack."""
    held_out: float = Field(default=0.02, ge=0, le=0.5)
    """Validation split: the share of documents that no stage trains on. Those that share content, such as an
    image, are held out together. For millions of documents, 0.001 is enough."""
    repeats: dict[str, Annotated[int, Field(ge=1)]] = Field(default={})
    """Upsampling: how often a document may be packed, by name in `mixture`, so that a scarce subset limits
    the others less. Documents repeat only after all of the subset were packed. The default is 1."""
    repeat_scarce: bool = False
    """Instead of `repeats`: repeat scarce subsets as often as it takes to pack every document."""
    min_balance: float = Field(default=0.8, ge=0, le=1)
    """Minimum load balance (mean over maximum compute of a step's packs, averaged over steps); below it, a
    check fails."""


class PackSettings(Section):
    """packs/<stage>, inputs tokens/<name> (all drops at the stage's level) and tokenizer/joint."""

    stage_name: str
    mixture: dict[str, float]
    portions: dict[str, Portion] = Field(default={})
    """What belongs to a portion of the mixture that is not simply the family of its name."""
    dialogue: bool = False
    """Whether documents are packed as dialogues."""
    packing: Packing
    model: Model
    packs_per_step: int = 1
    """How many packs train together, for the balance figures. No pack depends on it, and existing packs keep
    the figures for the number they were packed with."""
    forgotten: tuple[int, ...] = ()
    """Sample ids that no pack may contain."""
