"""What answers questions about pictures: captions, judgements, subjects."""

from __future__ import annotations

import re
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, JsonValue, field_validator, model_validator

from nextscale.infra.section import Section, Weights

SUGGESTED_MODEL = "HuggingFaceTB/SmolVLM-256M-Instruct"
"""What errors recommend: it runs on any CPU."""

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
        "command",
        "gpus",
        "start_timeout",
        "device",
        "workers",
        "threads",
    }
)
"""Fields that decide where, how fast and at what price answers come, but not the answers, and those that only
a check reads: an asset with `thresholds={"vlm": SPEED_ONLY}` keeps its outputs when they change."""


def _adds_only(body: dict[str, JsonValue]) -> dict[str, JsonValue]:
    if ours := sorted(body.keys() & {"model", "messages", "stream", "n"}):
        raise ValueError(f"cannot set {ours[0]}")
    return body


_ExtraBody = Annotated[dict[str, JsonValue], AfterValidator(_adds_only)]


class SourceText(Section):
    """No model: answers come from the source's own text and from measurements. Nothing is downloaded."""

    kind: Literal["source"] = "source"


class Asked(Section):
    """Settings of a model, whatever runs it."""

    model: str
    """The model's name on the server."""
    temperature: float = Field(default=0.0, ge=0, le=2)
    """Sampling temperature; 0 is greedy decoding."""
    max_tokens: int = Field(default=512, ge=1)
    """Maximum tokens per answer; a truncated answer is discarded."""
    max_side: int = Field(default=768, ge=32)
    """Larger images are downscaled to this many pixels per side before they are sent."""
    prompts: dict[str, str] = Field(default_factory=dict)
    """Overrides for the prompt templates in `jobs/vlm/prompts`, by name, with the same `{placeholders}`."""
    round: int = Field(default=0, ge=0)
    """Increment it to retry requests that did not reach the model; answered ones are not sent again."""
    min_answered: float = Field(default=0.98, ge=0, le=1)
    """Minimum share of a drop's requests that must reach the model; below it, downstream assets are
    blocked."""
    max_malformed: float = Field(default=0.25, ge=0, le=1)
    """Maximum share of answers that are truncated, echo the prompt, contradict themselves or have the wrong
    format."""
    max_identical: int | None = Field(default=15, ge=1)
    """Maximum number of consecutive, different images with the same answer; null: no limit."""
    short_prompts: bool | None = None
    """Use one-sentence prompts, for small models. Null: only for `transformers` below 2 billion
    parameters."""
    fill_captions: bool = False
    """Caption the images that have no usable caption, even if `captions.by` is `source`."""


class OpenAiEndpoint(Asked):
    """An OpenAI-compatible server: vLLM, SGLang, or a hosted one."""

    kind: Literal["openai"] = "openai"
    base_url: str
    """The API's base URL, such as `http://127.0.0.1:8000/v1`."""
    api_key: str | None = "OPENAI_API_KEY"
    """Name of the environment variable that holds the key; null if the server needs none."""
    concurrency: int = Field(default=16, ge=1)
    """Concurrent requests per worker."""
    requests_per_minute: int | None = Field(default=None, ge=1)
    """Rate limit per worker; null: none."""
    timeout: float = Field(default=120.0, gt=0)
    """Timeout in seconds per answer."""
    attempts: int = Field(default=4, ge=1)
    """Attempts per request; errors, refusals and malformed answers are retried."""
    retry_wait: float = Field(default=1.0, gt=0)
    """Seconds before the first retry after an error; then exponential backoff with jitter."""
    input_price: float = Field(default=0.0, ge=0)
    """Price per million input tokens, in any currency, for the cost in the asset's metadata."""
    output_price: float = Field(default=0.0, ge=0)
    """Price per million output tokens."""
    extra_body: _ExtraBody = Field(default_factory=dict)
    """Added to every request, such as `{reasoning_effort: low}`; null removes one of our parameters."""

    @field_validator("base_url")
    @classmethod
    def _is_address(cls, value: str) -> str:
        if not re.fullmatch(r"https?://[^\s/]\S*", value):
            raise ValueError("must start with http:// or https://, such as http://127.0.0.1:8000/v1")
        return value

    @field_validator("api_key")
    @classmethod
    def _is_a_name(cls, value: str | None) -> str | None:
        # The message does not repeat the value: it may be a key that was pasted here.
        if value is not None and not re.fullmatch(r"[A-Z_][A-Z0-9_]*", value):
            raise ValueError(
                "must name an environment variable, such as OPENAI_API_KEY, not hold the key itself"
            )
        return value


class InClusterVllm(Asked):
    """vLLM on the cluster's own GPUs."""

    kind: Literal["vllm"] = "vllm"
    model: Annotated[str, Weights()]
    """A local folder or a Hugging Face name."""
    engines: int = Field(default=1, ge=1)
    """Replicas; each takes the GPUs that one engine needs."""
    batch_size: int = Field(default=64, ge=1)
    """Requests that an engine gets at once."""
    max_model_len: int = Field(default=8192, ge=512)
    """vLLM's context length in tokens."""
    command: str | None = Field(default=None, pattern=r"\S")
    """Starts a server from another environment, such as `/opt/vllm/bin/vllm serve`; no shell reads it.
    Null runs vLLM in this environment, through `ray.data.llm`."""
    gpus: int = Field(default=1, ge=0)
    """With `command`: GPUs per server."""
    start_timeout: float = Field(default=1800.0, gt=0)
    """With `command`: seconds until a server must be ready."""
    extra_body: _ExtraBody = Field(default_factory=dict)
    """With `command`: added to every request."""

    @model_validator(mode="after")
    def _has_a_server(self) -> Self:
        if self.extra_body and self.command is None:
            raise ValueError("extra_body is for a server: set command, too")
        return self


class TransformersModel(Asked):
    """An image-text-to-text model of transformers, loaded by each worker."""

    kind: Literal["transformers"] = "transformers"
    model: Annotated[str, Weights()]
    """A local folder or a Hugging Face name."""
    max_tokens: int = Field(default=256, ge=1)
    """Maximum tokens per answer. Of a truncated one, the complete sentences are kept."""
    fill_captions: bool = True
    split_images: bool = False
    """Let a model that supports it split images into tiles: better for small print, but much slower."""
    repetition_penalty: float = Field(default=1.1, ge=1)
    """Penalty on tokens that are already in the answer; those of the prompt are not penalised."""
    attempts: int = Field(default=2, ge=1)
    """Attempts per request; refusals and malformed answers are retried."""
    device: Literal["auto", "cpu", "cuda"] = "auto"
    """`auto`: a GPU per worker, if there are any."""
    workers: int | None = Field(default=None, ge=1)
    """Parallel workers. Null: one per GPU; on CPUs, as many as cores and memory allow."""
    threads: int = Field(default=1, ge=1)
    """CPU threads per worker."""
    batch_size: int = Field(default=8, ge=1)
    """Requests per batch."""


VlmSettings = Annotated[
    SourceText | OpenAiEndpoint | InClusterVllm | TransformersModel, Field(discriminator="kind")
]


def fills_captions(settings: VlmSettings) -> bool:
    """Whether a model writes the captions that a source lacks."""
    return isinstance(settings, Asked) and settings.fill_captions
