"""Define the recipe's `reinforcement` section, and the settings of the GRPO training job."""

from __future__ import annotations

import math
from typing import Annotated, Any, Literal, Self

from pydantic import BeforeValidator, ConfigDict, Field, model_validator

from nextscale.infra.config.inference import Inference
from nextscale.infra.config.section import Section, Weights
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.common.models.settings import Model, SmallDecoderName
from nextscale.jobs.common.vlm.settings import InClusterVllm, SourceText, TransformersModel, VlmSettings
from nextscale.jobs.curate.pictures.settings import AnyEmbedder, LaionAesthetic, OpenClipEmbedder
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.transformer.generation.sampling_options import SamplingOptions

NAME = "rl"
"""The stage name of the reinforcement learning, whose asset is `training/rl`."""

TRAINING, COMPARISON = f"training/{NAME}", f"evaluation/{NAME}/rewards"
"""The keys of the assets that train with GRPO, and that compare the rewards before and after."""

CAPTIONED, SEMANTIC = "t2i/captioned", "tokenizer/semantic"
"""The keys of the inputs that provide the curated captions and the project's semantic encoder."""

USED_IMAGES = "used-images.parquet"
"""The file in a training's output folder with the `sample_id` of each curated image behind its prompts."""

COMPARED_AT_ONCE = 8
"""The number of images in one work unit of the comparison, which a CPU generates as one batch."""

_USUAL_EDITS: tuple[EditTask, ...] = ("add", "remove", "recolour", "move")

_CLIP, _CLIP_NAME = "hf-hub:timm/ViT-SO400M-16-SigLIP2-384", "^(hf-hub|local-dir):."


class Reward(Section):
    """The settings that all reward models share.

    With several rewards, each is normalised within its group before they are summed.
    """

    weight: float = Field(default=1.0, ge=0)
    """The weight of this reward in the total reward.

    With 0 the reward is only logged, which can reveal reward hacking of the others.
    """
    timeout: float = Field(default=120.0, gt=0)
    """The time in seconds that a server or an actor has to score one group, or its scores are missing."""


class SceneReward(Reward):
    """A rule-based reward that checks whether the pixels of a synthetic scene match its prompt."""

    kind: Literal["scenes"] = "scenes"
    strict: bool = False
    """Whether the reward is binary: 1 if every claim of the prompt holds, else 0.

    If false, the reward is the fraction of claims that hold.
    """


class ServedReward(Reward):
    """A reward model behind an HTTP server.

    The server receives `{"prompts": [...], "images": [PNG as base64, ...]}`, and answers with `{"scores":
    [...]}`. docs/reference/reinforcement.md#rewards describes the whole protocol.
    """

    kind: Literal["http"] = "http"
    url: str = Field(pattern="^https?://")
    """The server's URL. It is not part of the fingerprint, because servers move between runs."""
    version: str | None = Field(default=None, coerce_numbers_to_str=True)
    """A label that identifies the reward model, together with the reward's name. Changing it retrains."""


class ClipReward(Reward):
    """A CLIP score reward: the cosine similarity of image and prompt embeddings."""

    kind: Literal["clip"] = "clip"
    model: Annotated[str | None, Weights()] = Field(default=_CLIP, pattern=_CLIP_NAME)
    """The open_clip model: `hf-hub:owner/name`, or `local-dir:` followed by a folder that contains one.

    It is null if `encoder` is set.
    """
    encoder: AnyEmbedder | None = None
    """An encoder with a text tower to use instead of `model`, of any kind that curation accepts."""

    @model_validator(mode="before")
    @classmethod
    def _choose_model_or_encoder(cls, values: Any) -> Any:
        """Clear the default `model` if `encoder` is set, so that the unused model is never downloaded."""
        if not isinstance(values, dict):
            return values
        if values.get("encoder") is None:
            return {key: value for key, value in values.items() if (key, value) != ("model", None)}
        if values.get("model") not in (None, _CLIP):
            raise ValueError("give either model or encoder, not both")
        return values | {"model": None}

    @property
    def chosen_encoder(self) -> AnyEmbedder:
        """The settings of the reward's encoder, whether `encoder` or `model` names it."""
        return self.encoder or OpenClipEmbedder.model_construct(model=self.model)


class RealImagesReward(Reward):
    """The settings of the rewards that compare with curated images, and so need `prompts: {captions: N}`."""

    references: int = Field(default=16, ge=1, le=1024)
    """The maximum number of real images for each caption or class. Each worker embeds them once."""
    nearest: int = Field(default=3, ge=1)
    """The number of most similar real images whose similarities are averaged.

    At most half of the real images count, and at least one. A mean over all of them would reward a
    single average image.
    """


class ColoursReward(RealImagesReward):
    """A reward for having the colours of the real images whose caption is the prompt. It needs no network."""

    kind: Literal["colours"] = "colours"


class LikenessReward(RealImagesReward):
    """A reward for resembling real images: the mean cosine similarity to the nearest of them.

    The real images are curated images, so it needs `prompts: {captions: N}`.
    """

    kind: Literal["likeness"] = "likeness"
    encoder: AnyEmbedder
    """The image encoder, of any kind that curation accepts. It needs no text tower."""
    by: Literal["caption", "class"] = "caption"
    """Whether the real images are those with the prompt as their caption, or those of the prompt's class.

    A prompt's class is the folder that has most of its images. Without such a folder, the caption is used.
    """
    contrast: float = Field(default=0.0, ge=0, le=1)
    """The weight with which the likeness to up to four other classes is subtracted. It needs `by: class`."""
    variety: float = Field(default=0.0, ge=0, le=1)
    """The weight with which training adds an image's mean cosine distance to the rest of its group."""
    side: int | None = Field(default=None, ge=32, le=1024)
    """The size in pixels at which an encoder from transformers sees the images; null: its usual size.

    A smaller size is faster. Use a multiple of the encoder's patch size, which is 14 for DINOv2.
    """

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.contrast and self.by != "class":
            raise ValueError("contrast compares classes: set `by: class`, or contrast to 0")
        return self

    @property
    def chosen_encoder(self) -> AnyEmbedder:
        """The settings of the reward's encoder."""
        return self.encoder


EncoderReward = ClipReward | LikenessReward


class ObjectsReward(Reward):
    """A GenEval-style reward: whether a detector finds a prompt's objects, counts, colours and positions."""

    kind: Literal["objects"] = "objects"
    detector: Annotated[str, Weights()] = "facebook/detr-resnet-50"
    """The object detector: any that transformers can load, as a folder or a name on Hugging Face."""
    min_confidence: float = Field(default=0.9, ge=0, lt=1)
    """The minimum confidence for a detection to count."""
    colours: Annotated[str | None, Weights()] = Field(default=_CLIP, pattern=_CLIP_NAME)
    """The open_clip model that classifies the colours of objects.

    With null, only prompts without colours are scored.
    """
    strict: bool = False
    """Whether the reward is binary: 1 if every claim of the prompt holds, else 0.

    If false, the reward is the fraction of claims that hold.
    """


class TextReward(Reward):
    """An OCR reward, which measures how well the quoted text in a prompt can be read in the image."""

    kind: Literal["text"] = "text"


class LooksReward(Reward):
    """An aesthetic reward model, which predicts human ratings."""

    kind: Literal["looks"] = "looks"
    predictor: LaionAesthetic
    """The settings of the LAION aesthetic predictor that rates the images."""


class VlmReward(Reward):
    """A VLM as a judge: the model of the `vlm` section rates how well an image fits its prompt (0 to 1)."""

    kind: Literal["vlm"] = "vlm"


class PluginReward(Reward, Plugin):
    """A reward from your own function, which takes lists of images and prompts, and returns their scores.

    See docs/reference/extending.md.
    """

    kind: Literal["plugin"] = "plugin"
    timeout: float = Field(default=120.0, gt=0, le=1_000_000)
    """The time limit in seconds for loading the plug-in, and for each call to it."""


def _plugin_by_default(values: Any) -> Any:
    return {"kind": "plugin", **values} if isinstance(values, dict) and "target" in values else values


_BuiltIn = (
    SceneReward
    | ObjectsReward
    | ClipReward
    | LikenessReward
    | ColoursReward
    | TextReward
    | LooksReward
    | VlmReward
)

AnyReward = Annotated[
    _BuiltIn | ServedReward | PluginReward, Field(discriminator="kind"), BeforeValidator(_plugin_by_default)
]


class OwnPrompts(Section):
    """Training prompts from your own file, which all workers must be able to read."""

    path: Annotated[str, Weights("path")]
    """The path of the file or folder with the prompts.

    Use a text file with one prompt per line, a JSONL file in GenEval's format, or a folder with
    `prompts.jsonl` and the images that its rows name.
    """


class SceneEdits(Section):
    """Training prompts that are random edits of synthetic scenes, each with an image and an instruction."""

    edits: int = Field(ge=1, le=20_000)
    """The number of random edits to generate as training prompts."""
    tasks: list[EditTask] = Field(default=list(_USUAL_EDITS), min_length=1)
    """The kinds of edit. Choose kinds that the model gets right only sometimes, so that a group's rewards
    differ.
    """


class CuratedCaptions(Section):
    """Training prompts that are captions of the curated text-to-image data."""

    captions: int = Field(ge=1, le=20_000)
    """The maximum number of distinct captions, which the recipe's seed chooses.

    Captions that only held-out or forgotten images have are not used.
    """


class Compare(Section):
    """A comparison of the model before and after GRPO by every reward, on seeds that no rollout has used."""

    samples: int = Field(default=32, ge=2, le=100_000)
    """The number of images that each of the two models generates, spread over the training prompts."""
    samples_per_prompt: int = Field(default=1, ge=1)
    """The least number of samples for each compared prompt. Variety is measured among a prompt's samples."""
    sampling: Sampling | None = None
    """The sampling settings of both models. Null uses `evaluation.sampling`, as `nextscale generate` does."""


class Reinforcement(Section):
    """Reinforcement learning after the last stage: GRPO on the coarse scales of images (paper 3.2.5)."""

    # Dagster's launchpad shows the attribute docstrings.
    model_config = ConfigDict(use_attribute_docstrings=True)

    level: str
    """The resolution level at which the rollouts are generated."""
    start_from: Annotated[str | None, Weights()] = None
    """A model to start from instead of the last stage, such as `builtin/transformer`.

    It must use the same tokenizers.
    """
    prompts: (
        Annotated[int, Field(ge=1, le=5000)]
        | Annotated[list[str], Field(min_length=1)]
        | CuratedCaptions
        | OwnPrompts
        | SceneEdits
    ) = 2000
    """The training prompts.

    A number selects that many random prompts about synthetic scenes, excluding the evaluation's. You can also
    give a list of prompts, `{captions: N}`, `{path: FILE}` or `{edits: N}`.
    """
    steps: int = Field(ge=1)
    """The number of optimizer steps."""
    prompts_per_step: int = Field(default=8, ge=1)
    """The number of prompts (groups) per step, over all workers."""
    pictures_per_prompt: int = Field(default=8, ge=2)
    """The group size: the number of rollouts per prompt, among which advantages are computed."""
    updates: int = Field(default=1, ge=1)
    """The number of optimizer steps that are taken on each round of rollouts."""
    lag: int = Field(default=0, ge=0, le=8)
    """The off-policy lag: a round is sampled with the weights from this many rounds earlier.

    Above 0, actors sample while the workers train, and each worker keeps copies of the trained weights in CPU
    memory.
    """
    completions: int = Field(default=1, ge=1)
    """The number of times the fine scales are sampled for each coarse prefix, which gets their mean reward.
    """
    regions: bool = False
    """Whether to compute the loss only on codes inside the regions (boxes) that the reward models scored."""
    scales: int = Field(default=8, ge=1)
    """The number of scales that are trained, starting from the coarsest. A level with fewer trains all."""
    adapter_rank: int = Field(default=16, ge=0)
    """The rank of a LoRA that is active only on the trained scales.

    The unchanged model then samples the other scales. With 0, all weights are trained, which affects all
    scales.
    """
    scale_reweight: float = Field(default=0.9, ge=0)
    """The exponent that reweights the loss towards coarse scales: alpha in the paper's eq. 2."""
    ratio: Literal["code", "scale_mean", "scale"] = "code"
    """The granularity of the importance ratio that is clipped.

    `code` uses each code's ratio. `scale_mean` and `scale` use one ratio per scale, as a mean and as a
    product over its codes.
    """
    clip: float = Field(default=0.2, gt=0)
    """The PPO clip range: epsilon in the paper's eq. 5. It matters mostly with several `updates` or a `lag`.
    """
    kl_weight: float = Field(default=0.0, ge=0)
    """The weight of the KL penalty against the initial (reference) model: beta in the paper's eq. 5.

    Above 0, it needs another copy of the weights, unless only an adapter is trained.
    """
    kl: Literal["exact", "k3"] = "exact"
    """The KL estimator: `exact` sums over the whole codebook, and `k3` uses only the sampled codes."""
    normalise: bool = True
    """Whether to divide the advantages by the group's standard deviation, as in the paper's eq. 4."""
    rewards: dict[str, AnyReward] = Field(default={"claims": SceneReward()}, min_length=1)
    """The reward models, by name."""
    judge_rollouts: bool = True
    """Whether rewards with `weight: 0` score every rollout. If false, only `compare` uses them."""
    reliability_groups: int = Field(default=0, ge=0, le=64)
    """The number of groups on which to test, before training, whether each reward ranks images reliably.

    Changing it does not retrain.
    """
    compare: Compare | None = None
    """The comparison of the rewards before and after training, `evaluation/rl/rewards`; null: none.

    Changing it does not retrain.
    """
    sampling: Sampling = Sampling(guidance=1.0)
    """The sampling settings of the rollouts.

    Every code must remain possible, so `top_k` and `top_p` must keep their defaults, and `temperature` must
    be above 0.
    """
    workers: int = Field(default=1, ge=1)
    """The number of data-parallel training workers. Each gets a GPU if there are any."""
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads for each worker and each actor."""
    rollout_actors: int = Field(default=0, ge=0)
    """The number of Ray actors that sample rollouts, each with a GPU if the workers have one.

    With 0, the training workers sample and score the rollouts themselves (colocated).
    """
    reward_actors: int = Field(default=1, ge=1)
    """The number of Ray actors for each reward model. It applies only if there are `rollout_actors`."""
    pictures_per_batch: int = Field(default=8, ge=1)
    """The micro-batch size for training, and on a CPU for sampling. Lower it if memory runs out."""
    gradient_checkpointing: bool = False
    """Whether to recompute activations, which takes less memory and a third more compute.

    This is useful for edits, whose inputs are long.
    """
    gpu_precision: Literal["auto", "fp32"] = "auto"
    """The precision of the transformer's rollouts and updates on a GPU, as for a stage's `gpu_precision`."""
    learning_rate: float = Field(gt=0)
    """The peak learning rate."""
    warmup_steps: int = Field(default=5, ge=0)
    """The number of steps of linear learning rate warm-up."""
    final_learning_rate: float = Field(default=1.0, ge=0, le=1)
    """The learning rate at the last step, as a fraction of `learning_rate`."""
    weight_decay: float = Field(default=0.0, ge=0)
    """The weight decay of the AdamW optimizer."""
    checkpoint_every: int = Field(default=20, ge=1)
    """The number of steps between checkpoints, which must be a multiple of `updates`."""
    keep_every: int | None = Field(default=None, ge=1)
    """The interval in steps at which a checkpoint is kept permanently. null keeps none."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if not SamplingOptions(**dict(self.sampling)).keeps_all_codes:
            raise ValueError(
                "sampling must keep all codes, or their probability is unknown: "
                "leave out top_k and top_p, and use a temperature above 0"
            )
        if not any(reward.weight for reward in self.rewards.values()):
            raise ValueError("no reward has a weight above 0")
        for name, reward in self.rewards.items():
            if isinstance(reward, RealImagesReward) and not isinstance(self.prompts, CuratedCaptions):
                raise ValueError(
                    f"rewards.{name} needs the real images of each prompt: set prompts to {{captions: N}}"
                )
        for name in ("steps", "checkpoint_every", "keep_every"):
            if (getattr(self, name) or 0) % self.updates:
                raise ValueError(f"{name} must be a multiple of updates, {self.updates}")
        return self


def _count_requested_gpus(reward: AnyReward, vlm: VlmSettings | None) -> float:
    """Return the GPUs that one actor of a reward requests for a plug-in or for its own vLLM server."""
    if isinstance(reward, VlmReward) and isinstance(vlm, InClusterVllm) and vlm.command is not None:
        return vlm.gpus
    return reward.gpus if isinstance(reward, PluginReward) else 0.0


def _reward_gpus(section: Reinforcement, vlm: VlmSettings | None = None) -> float:
    """Return the total number of GPUs that the reward actors request for plug-ins and vLLM servers."""
    each = sum(_count_requested_gpus(reward, vlm) for reward in section.rewards.values())
    return each * section.reward_actors if section.rollout_actors else 0.0


def _may_load_onto_gpu(vlm: VlmSettings) -> bool:
    """Return whether the process that asks this VLM loads it, onto a GPU if the process has one."""
    return isinstance(vlm, TransformersModel) and vlm.device != "cpu"


def _rewards_with_networks(section: Reinforcement, inference: Inference, with_vlm: bool = False) -> list[str]:
    """Return the names of the built-in rewards whose neural networks may run on a GPU.

    VLM rewards are included only if `with_vlm` is set, because most VLMs run on a server.
    """
    kinds: tuple[type[Reward], ...] = (ClipReward, LikenessReward, ObjectsReward, LooksReward)
    if with_vlm:
        kinds += (VlmReward,)
    return [
        name for name, one in section.rewards.items() if isinstance(one, kinds) and inference.device != "cpu"
    ]


def _gpus_of_rewards(
    section: Reinforcement, inference: Inference, gpus: float, vlm: VlmSettings | None = None
) -> dict[str, float]:
    """Return the number of GPUs that each reward's actors get, per actor and by reward name.

    Plug-ins and vLLM servers get what they request. The built-in reward networks, including a local VLM,
    share whatever is left of `gpus` after the workers, the rollout actors and these requests. Without `vlm`,
    a VLM reward is assumed to run a local model.
    """
    shares = {name: _count_requested_gpus(one, vlm) for name, one in section.rewards.items()}
    own = _rewards_with_networks(section, inference, vlm is None or _may_load_onto_gpu(vlm))
    # Count a plug-in's fraction as a whole GPU: it cannot span GPUs, and Ray may spread the actors.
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
    "gpu_precision": True,
    "reliability_groups": True,
    "rewards": {"__all__": {"url", "timeout"}},  # the name and version identify the reward model
}
"""The settings that affect speed and rounding but not what is learnt, in the form of pydantic's `exclude`."""

SCHEDULE = dict.fromkeys(("steps", "learning_rate", "warmup_steps", "final_learning_rate"), True)
"""The settings that determine the number of steps, and the learning rate at each step."""


class CaptionChoice(Section):
    """The settings outside the section `reinforcement` that decide which curated captions become prompts."""

    seed: int
    """The recipe's seed, which also decides which images are held out. The training may have another seed."""
    held_out: float = 0.0
    """The fraction of the images that every earlier stage has held out."""
    forgotten: list[str] = Field(default=[])


class ReinforceSettings(Section):
    """The settings of the job `training/rl`.

    Its inputs are `training/<last stage>`, `tokenizer/joint` and `tokenizer/decoder`. Its prompts may need
    `t2i/captioned`, and its rewards `tokenizer/semantic`.
    """

    reinforcement: Reinforcement
    level: Level
    model: Model
    vlm: VlmSettings = SourceText()
    evaluated: Literal["scenes"] | int | list[str] = "scenes"
    """The evaluation's prompts, which are excluded from the random training prompts."""
    captions: CaptionChoice | None = None
    """The choice of curated captions, or None if the prompts have another form."""
    semantic: Annotated[str | None, Weights()] = None
    """The name of the pretrained semantic encoder, if a reward uses that encoder."""
    small_decoder: SmallDecoderName = None
    """The decoder of the rollouts, or None for the tokenizer's own decoder."""


class CompareSettings(Section):
    """The settings of the job `evaluation/rl/rewards`, which reads `training/rl` and its inputs."""

    training: ReinforceSettings
    training_seed: int
    """The seed of the training, which chose its random prompts."""
    samples: int
    sampling: Sampling
    samples_per_prompt: int = 1
