"""Define the recipe's section `vlm`, which selects the model that captions and judges images."""

from __future__ import annotations

import re
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, JsonValue, field_validator, model_validator

from nextscale.infra.config.section import Section, Weights

SUGGESTED_MODEL = "HuggingFaceTB/SmolVLM-256M-Instruct"
"""The model that error messages recommend, because it runs on any CPU."""

SPEED_ONLY = frozenset(
    {
        "base_url",
        "api_key",
        "concurrency",
        "requests_per_minute",
        "timeout",
        "retry_wait",
        "input_price",
        "output_price",
        "engines",
        "batch_size",
        "min_answered",
        "max_malformed",
        "max_identical",
        "fill_captions",
        "test_sight",
        "command",
        "gpus",
        "start_timeout",
        "device",
        "workers",
        "threads",
    }
)
"""The VLM settings that do not affect the answers, and so are left out of fingerprints.

They control where, how fast and at what price answers are obtained, or are read only by a check. An asset
with `thresholds={"vlm": SPEED_ONLY}` keeps its outputs when they change.
"""


def _check_extra_body(body: dict[str, JsonValue]) -> dict[str, JsonValue]:
    if ours := sorted(body.keys() & {"model", "messages", "stream", "n"}):
        raise ValueError(f"cannot set {ours[0]}")
    return body


_ExtraBody = Annotated[dict[str, JsonValue], AfterValidator(_check_extra_body)]


class SourceText(Section):
    """No model: answers come from the source's own text and from measurements. Nothing is downloaded."""

    kind: Literal["source"] = "source"


class Asked(Section):
    """The settings that all vision-language model backends share."""

    model: str
    """The model's name on the server."""
    temperature: float = Field(default=0.0, ge=0, le=2)
    """Sampling temperature; 0 is greedy decoding."""
    max_tokens: int = Field(default=512, ge=1)
    """The maximum number of tokens per answer. A truncated answer is discarded."""
    max_side: int = Field(default=768, ge=32)
    """Larger images are downscaled to this many pixels per side before they are sent."""
    prompts: dict[str, str] = Field(default_factory=dict)
    """Overrides for the templates in `jobs/common/vlm/prompts`, by name, with the same `{placeholders}`."""
    round: int = Field(default=0, ge=0)
    """A retry counter. Increment it to resend the requests that did not reach the model; answered requests
    are not sent again.
    """
    min_answered: float = Field(default=0.98, ge=0, le=1)
    """The minimum fraction of a drop's requests that must reach the model. Below it, downstream assets are
    blocked.
    """
    max_malformed: float = Field(default=0.25, ge=0, le=1)
    """The maximum fraction of answers that may be truncated, echo the prompt, contradict themselves or have
    the wrong format.
    """
    max_identical: int | None = Field(default=15, ge=1)
    """The maximum number of different images in a row that may get the same answer; null: no limit."""
    short_prompts: bool | None = None
    """Whether to use one-sentence prompts, which suit small models. Null: only for a `transformers` model
    below 2 billion parameters.
    """
    fill_captions: bool = False
    """Whether the model captions the images that have no usable caption, even if `captions.by` is `source`.
    """
    test_sight: bool | None = None
    """Whether to test with four plain images that the model sees images, before it writes captions. Null: as
    `curation.check_texts`.
    """


class OpenAiEndpoint(Asked):
    """An OpenAI-compatible server: vLLM, SGLang, or a hosted one."""

    kind: Literal["openai"] = "openai"
    base_url: str
    """The API's base URL, such as `http://127.0.0.1:8000/v1`."""
    api_key: str | None = None
    """Name of the environment variable that holds the key. Null: `OPENAI_API_KEY` for OpenAI's own API, and
    no key for any other server.
    """
    concurrency: int = Field(default=16, ge=1)
    """The maximum number of concurrent requests per worker."""
    requests_per_minute: int | None = Field(default=None, ge=1)
    """The maximum number of requests per minute for each worker; null: no limit."""
    timeout: float = Field(default=120.0, gt=0)
    """Timeout in seconds per answer."""
    attempts: int = Field(default=4, ge=1)
    """The maximum number of attempts per request. Errors, refusals and malformed answers are retried."""
    retry_wait: float = Field(default=1.0, gt=0)
    """The delay in seconds before the first retry after an error. It then doubles each time, with jitter."""
    input_price: float = Field(default=0.0, ge=0)
    """The price per million input tokens, in any currency, for the cost shown in the asset's metadata."""
    output_price: float = Field(default=0.0, ge=0)
    """Price per million output tokens."""
    extra_body: _ExtraBody = Field(default_factory=dict)
    """Extra parameters for every request, such as `{reasoning_effort: low}`. A null value removes a parameter
    that nextscale would send.
    """

    @field_validator("base_url")
    @classmethod
    def _is_address(cls, value: str) -> str:
        if not re.fullmatch(r"https?://[^\s/]\S*", value):
            raise ValueError("must start with http:// or https://, such as http://127.0.0.1:8000/v1")
        return value

    @field_validator("api_key")
    @classmethod
    def _is_a_name(cls, value: str | None) -> str | None:
        # The message does not repeat the value, in case the user pasted the key itself.
        if value is not None and not re.fullmatch(r"[A-Z_][A-Z0-9_]*", value):
            raise ValueError(
                "must name an environment variable, such as OPENAI_API_KEY, not hold the key itself"
            )
        return value


class InClusterVllm(Asked):
    """A model that vLLM runs on the cluster's own GPUs."""

    kind: Literal["vllm"] = "vllm"
    model: Annotated[str, Weights()]
    """The model's local folder or Hugging Face name."""
    engines: int = Field(default=1, ge=1)
    """The number of vLLM replicas. Each takes the GPUs that one engine needs."""
    batch_size: int = Field(default=64, ge=1)
    """The number of requests that an engine receives at once."""
    max_model_len: int = Field(default=8192, ge=512)
    """vLLM's context length in tokens."""
    command: str | None = Field(default=None, pattern=r"\S")
    """The command that starts a vLLM server from another environment, such as `/opt/vllm/bin/vllm serve`. It
    is not run through a shell. Null runs vLLM in this environment, through `ray.data.llm`.
    """
    gpus: int = Field(default=1, ge=0)
    """The number of GPUs per server, if `command` is set."""
    start_timeout: float = Field(default=1800.0, gt=0)
    """The time in seconds that a server started by `command` has to become ready."""
    extra_body: _ExtraBody = Field(default_factory=dict)
    """Extra parameters for every request to the server. They require `command`."""

    @model_validator(mode="after")
    def _has_a_server(self) -> Self:
        if self.extra_body and self.command is None:
            raise ValueError("extra_body is for a server: set command, too")
        return self


class TransformersModel(Asked):
    """An image-text-to-text model from the transformers library, which each worker loads."""

    kind: Literal["transformers"] = "transformers"
    model: Annotated[str, Weights()]
    """The model's local folder or Hugging Face name."""
    max_tokens: int = Field(default=256, ge=1)
    """The maximum number of tokens per answer. If an answer is truncated, its complete sentences are kept."""
    fill_captions: bool = True
    split_images: bool = False
    """Whether to split images into tiles, if the model supports it. This is better for small print, but much
    slower.
    """
    repetition_penalty: float = Field(default=1.1, ge=1)
    """The penalty on tokens that are already in the answer. The prompt's tokens are not penalised."""
    attempts: int = Field(default=2, ge=1)
    """The maximum number of attempts per request. Refusals and malformed answers are retried."""
    device: Literal["auto", "cpu", "cuda"] = "auto"
    """The device that runs the model. `auto` uses one GPU per worker, if there are any."""
    workers: int | None = Field(default=None, ge=1)
    """The number of parallel workers. Null: one per GPU, or on CPUs as many as the cores and memory allow."""
    threads: int = Field(default=1, ge=1)
    """The number of CPU threads per worker."""
    batch_size: int | None = Field(default=None, ge=1)
    """The number of requests per batch. Null: 8 on a CPU, and 16 to 64 on a GPU, by its memory.

    The size is halved when a GPU runs out of memory.
    """

    def choose_batch(self, card_factor: int | None = None) -> int:
        """Return the number of requests per batch on a GPU with this `Runner.card_factor`, or on a CPU."""
        return self.batch_size or (16 * card_factor if card_factor else 8)


VlmSettings = Annotated[
    SourceText | OpenAiEndpoint | InClusterVllm | TransformersModel, Field(discriminator="kind")
]


def fills_captions(settings: VlmSettings) -> bool:
    """Return whether the settings have a model write captions for the images that lack one."""
    return isinstance(settings, Asked) and settings.fill_captions
