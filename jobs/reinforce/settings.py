"""How the transformer is reinforced: the recipe's section, and the settings of the job."""

from __future__ import annotations

import math
from typing import Annotated, Any, Literal, Self

from pydantic import BeforeValidator, ConfigDict, Field, model_validator

from nextscale.infra.inference import Inference
from nextscale.infra.plugins.settings import Plugin
from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.curate.pictures.settings import LaionAesthetic
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.models.settings import Model
from nextscale.jobs.tokenizer.settings import Level
from nextscale.jobs.vlm.settings import SourceText, VlmSettings
from nextscale.model.transformer.sampling_options import SamplingOptions

NAME = "rl"
"""Of the training, `training/rl`, beside those of `stages`."""

_CLIP, _CLIP_NAME = "hf-hub:timm/ViT-SO400M-16-SigLIP2-384", "^(hf-hub|local-dir):."


class Reward(Section):
    """A reward model. With several, each is normalised within its group before they are summed."""

    weight: float = Field(default=1.0, ge=0)
    """Weight in the total reward. With 0 it is only logged, which reveals reward hacking of the others."""
    timeout: float = Field(default=120.0, gt=0)
    """Timeout in seconds of a server or an actor for one group; after it, the scores are missing."""


class SceneReward(Reward):
    """A rule-based reward: whether the pixels of a synthetic scene show what its prompt asks for."""

    kind: Literal["scenes"] = "scenes"
    strict: bool = False
    """Binary reward: 1 if every claim of the prompt holds, else 0. Otherwise the share that holds."""


class ServedReward(Reward):
    """A reward model behind HTTP. It gets `{"prompts": [...], "images": [PNG as base64, ...]}` and answers
    `{"scores": [...]}`; docs/reinforcement.md has the whole protocol."""

    kind: Literal["http"] = "http"
    url: str = Field(pattern="^https?://")
    """The server's URL. It is no part of the fingerprint, because servers move."""
    version: str | None = Field(default=None, coerce_numbers_to_str=True, exclude_if=is_none)
    """Identifies the reward model, with the reward's name: another version trains again."""


class ClipReward(Reward):
    """CLIP score: the cosine similarity of image and prompt embeddings, from a model of open_clip."""

    kind: Literal["clip"] = "clip"
    model: Annotated[str, Weights()] = Field(default=_CLIP, pattern=_CLIP_NAME)
    """`hf-hub:owner/name`, or `local-dir:` and a folder that contains such a model."""


class ObjectsReward(Reward):
    """Whether a detector finds the objects, counts, colours and positions in a prompt's clauses (GenEval)."""

    kind: Literal["objects"] = "objects"
    detector: Annotated[str, Weights()] = "facebook/detr-resnet-50"
    """Any object detector of transformers, as a folder or by its name on Hugging Face."""
    min_confidence: float = Field(default=0.9, ge=0, lt=1)
    """Minimum confidence of a detection."""
    colours: Annotated[str | None, Weights()] = Field(default=_CLIP, pattern=_CLIP_NAME)
    """The open_clip model that classifies the colours of objects; null scores only prompts without
    colours."""
    strict: bool = False
    """Binary reward: 1 if every claim of the prompt holds, else 0. Otherwise the share that holds."""


class TextReward(Reward):
    """An OCR reward: whether the text that a prompt has in quotation marks can be read in the image."""

    kind: Literal["text"] = "text"


class LooksReward(Reward):
    """An aesthetic reward model, which predicts human ratings."""

    kind: Literal["looks"] = "looks"
    predictor: LaionAesthetic
    """The aesthetic predictor."""


class VlmReward(Reward):
    """VLM as a judge: the score from 0 to 1 that the model of the section `vlm` gives image and prompt."""

    kind: Literal["vlm"] = "vlm"


class PluginReward(Reward, Plugin):
    """Your own function of lists of images and prompts, which returns a score each: docs/extending.md."""

    kind: Literal["plugin"] = "plugin"
    timeout: float = Field(default=120.0, gt=0, le=1_000_000)
    """Seconds for loading, and for each call."""


def _plugin_by_default(values: Any) -> Any:
    return {"kind": "plugin", **values} if isinstance(values, dict) and "target" in values else values


_BuiltIn = SceneReward | ObjectsReward | ClipReward | TextReward | LooksReward | VlmReward

AnyReward = Annotated[
    _BuiltIn | ServedReward | PluginReward, Field(discriminator="kind"), BeforeValidator(_plugin_by_default)
]


class OwnPrompts(Section):
    """Prompts in a file that all workers can read."""

    path: Annotated[str, Weights("path")]
    """A text file with one per line; JSONL as GenEval has it; or a folder with `prompts.jsonl` and the images
    that its rows name."""


class SceneEdits(Section):
    """Random edits of synthetic scenes: an image and an instruction each."""

    edits: int = Field(ge=1, le=20_000)
    """Number of edits."""


class Reinforcement(Section):
    """Reinforcement learning after the last stage: GRPO on the coarse scales of images (paper 3.2.5)."""

    model_config = ConfigDict(use_attribute_docstrings=True)  # the launchpad shows them

    level: str
    """The resolution level of the rollouts."""
    start_from: Annotated[str | None, Weights()] = None
    """A model of the same tokenizers to start from instead of the last stage: `builtin/transformer`."""
    prompts: (
        Annotated[int, Field(ge=1, le=5000)]
        | Annotated[list[str], Field(min_length=1)]
        | OwnPrompts
        | SceneEdits
    ) = 2000
    """The training prompts. A number: that many random prompts about synthetic scenes, without those of the
    evaluation. Or a list, `{path: FILE}` or `{edits: N}`."""
    steps: int = Field(ge=1)
    """Optimizer steps."""
    prompts_per_step: int = Field(default=8, ge=1)
    """Prompts (groups) per step, over all workers."""
    pictures_per_prompt: int = Field(default=8, ge=2)
    """Group size: rollouts per prompt, among which advantages are computed."""
    updates: int = Field(default=1, ge=1)
    """Optimizer steps per round of rollouts."""
    lag: int = Field(default=0, ge=0, le=8)
    """Off-policy lag: a round is sampled with the weights of this many rounds earlier. Above 0, actors sample
    while the workers train, and each worker keeps copies of the trained weights in CPU memory."""
    completions: int = Field(default=1, ge=1)
    """Samples of the fine scales per coarse prefix; the prefix gets their mean reward."""
    regions: bool = False
    """Compute the loss only on codes in the regions (boxes) that the reward models scored."""
    scales: int = Field(default=8, ge=1)
    """Number of scales that are trained, from the coarsest. A level with fewer trains all."""
    adapter_rank: int = Field(default=16, ge=0)
    """Rank of a LoRA that is active only on these scales, so the others are sampled by the unchanged model. 0
    trains all weights, which all scales share."""
    scale_reweight: float = Field(default=0.9, ge=0)
    """Loss reweighting towards coarse scales: alpha of the paper's eq. 2."""
    ratio: Literal["code", "scale_mean", "scale"] = "code"
    """The importance ratio that is clipped: of each code, or of a whole scale as a mean or as a product."""
    clip: float = Field(default=0.2, gt=0)
    """PPO clip range: epsilon of eq. 5. It matters mostly with several `updates`, or a `lag`."""
    kl_weight: float = Field(default=0.0, ge=0)
    """Weight of the KL penalty against the initial (reference) model: beta of eq. 5. Above 0, it takes
    another copy of the weights, unless only an adapter is trained."""
    kl: Literal["exact", "k3"] = "exact"
    """`exact`: the KL divergence over the whole codebook; `k3`: its estimate from the sampled codes."""
    normalise: bool = True
    """Divide advantages by the group's standard deviation, as eq. 4 does."""
    rewards: dict[str, AnyReward] = Field(default={"claims": SceneReward()}, min_length=1)
    """The reward models, by name."""
    sampling: Sampling = Sampling(guidance=1.0)
    """Sampling of the rollouts. Every code must be possible, so `top_k` and `top_p` keep their defaults,
    and `temperature` is above 0."""
    workers: int = Field(default=1, ge=1)
    """Data-parallel training workers, each with a GPU if there are any."""
    threads: int = Field(default=1, ge=1)
    """CPU threads per worker and actor."""
    rollout_actors: int = Field(default=0, ge=0)
    """Ray actors that sample rollouts, each with a GPU if the workers have one. With 0, the workers sample
    and score them (colocated)."""
    reward_actors: int = Field(default=1, ge=1)
    """Ray actors for each reward, if there are `rollout_actors`."""
    pictures_per_batch: int = Field(default=8, ge=1)
    """Micro-batch size for sampling and training. Lower it if memory runs out."""
    gradient_checkpointing: bool = False
    """Recompute activations: less memory for a third more compute. Useful for edits, whose inputs are
    long."""
    learning_rate: float = Field(gt=0)
    """Peak learning rate."""
    warmup_steps: int = Field(default=5, ge=0)
    """Steps of linear learning rate warm-up."""
    final_learning_rate: float = Field(default=1.0, ge=0, le=1)
    """Learning rate at the last step, as a share of `learning_rate`."""
    weight_decay: float = Field(default=0.0, ge=0)
    """AdamW's weight decay."""
    checkpoint_every: int = Field(default=20, ge=1)
    """Steps between checkpoints; a multiple of `updates`."""
    keep_every: int | None = Field(default=None, ge=1)
    """Also keep a checkpoint every this many steps."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if not SamplingOptions(**dict(self.sampling)).keeps_all_codes:
            raise ValueError(
                "sampling must keep all codes, or their probability is unknown: "
                "leave out top_k and top_p, and use a temperature above 0"
            )
        if not any(reward.weight for reward in self.rewards.values()):
            raise ValueError("no reward has a weight above 0")
        for name in ("steps", "checkpoint_every", "keep_every"):
            if (getattr(self, name) or 0) % self.updates:
                raise ValueError(f"{name} must be a multiple of updates, {self.updates}")
        return self


def _reward_gpus(section: Reinforcement) -> float:
    """How many GPUs all reward actors take."""
    each = sum(reward.gpus for reward in section.rewards.values() if isinstance(reward, PluginReward))
    return each * section.reward_actors if section.rollout_actors else 0.0


def _with_networks(section: Reinforcement, inference: Inference) -> list[str]:
    """The rewards of our own whose networks may run on a GPU."""
    kinds = ClipReward | ObjectsReward | LooksReward
    return [
        name for name, one in section.rewards.items() if isinstance(one, kinds) and inference.device != "cpu"
    ]


def _gpus_of_rewards(section: Reinforcement, inference: Inference, gpus: float) -> dict[str, float]:
    """The GPUs of each actor, by reward. Our own networks share those of `gpus` that nobody else takes."""
    shares = {
        name: one.gpus if isinstance(one, PluginReward) else 0.0 for name, one in section.rewards.items()
    }
    own = _with_networks(section, inference)
    # Shares of plug-ins are not split over GPUs, and Ray may spread them: each counts as a whole one.
    taken = (
        section.workers
        + section.rollout_actors
        + section.reward_actors * sum(map(math.ceil, shares.values()))
    )
    if own and (spare := int(gpus) - taken) > 0:
        on_each = math.ceil(len(own) * section.reward_actors / spare)
        shares |= dict.fromkeys(own, min(inference.gpus_per_worker, math.floor(1000 / on_each) / 1000))
    return shares


AT_LAUNCH = frozenset(
    {
        "workers",
        "threads",
        "rollout_actors",
        "reward_actors",
        "pictures_per_batch",
        "gradient_checkpointing",
        "checkpoint_every",
        "keep_every",
    }
)

HOW_IT_RUNS: dict[str, Any] = {
    **dict.fromkeys(AT_LAUNCH, True),
    "rewards": {"__all__": {"url", "timeout"}},  # name and version identify the judge
}
"""Settings that change the speed and the rounding, but not what is learnt, as pydantic's `exclude`."""

SCHEDULE = dict.fromkeys(("steps", "learning_rate", "warmup_steps", "final_learning_rate"), True)
"""Settings that determine the number of steps and the learning rate of each."""


class ReinforceSettings(Section):
    """training/rl, inputs training/<last stage>, tokenizer/joint and tokenizer/decoder."""

    reinforcement: Reinforcement
    level: Level
    model: Model
    vlm: VlmSettings = SourceText()
    evaluated: Literal["scenes"] | int | list[str] = "scenes"
    """Prompts of the evaluation, which are not trained on."""
