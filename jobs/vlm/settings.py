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
    temperature: float = Field(default=0.0, ge=0, le=2)
    max_tokens: int = Field(default=512, ge=1)
    """Per answer; a longer one is cut off and does not count."""
    max_side: int = Field(default=768, ge=32)
    """Pixels; larger pictures are scaled down before they are sent."""
    prompts: dict[str, str] = Field(default_factory=dict)
    """Texts that replace prompts of `jobs/vlm/prompts`, by name, with the same `{placeholders}`."""
    round: int = Field(default=0, ge=0)
    """Raise it to retry questions that did not reach the model; answered ones are not asked again."""
    min_answered: float = Field(default=0.98, ge=0, le=1)
    """If a smaller share of a drop's questions reached the model, nothing is made from the drop."""
    max_malformed: float = Field(default=0.25, ge=0, le=1)
    """Share of the answers that may be cut off, echoes, contradictions or of another form."""
    max_identical: int | None = Field(default=15, ge=1)
    """How many different images in a row may get the same text as their answer; null for any number."""
    short_prompts: bool | None = None
    """Prompts of one sentence, for small models. Null: only for `transformers` below 2 billion weights."""
    fill_captions: bool = False
    """Whether it captions the images that have no usable caption, although `captions.by` is `source`."""


class OpenAiEndpoint(Asked):
    """An OpenAI-compatible server: vLLM, SGLang, or a hosted one."""

    kind: Literal["openai"] = "openai"
    base_url: str
    """Such as `http://127.0.0.1:8000/v1`."""
    api_key: str | None = "OPENAI_API_KEY"
    """Name of the environment variable that holds the key; null if the server needs none."""
    concurrency: int = Field(default=16, ge=1)
    """Concurrent requests per worker."""
    requests_per_minute: int | None = Field(default=None, ge=1)
    """Per worker."""
    timeout: float = Field(default=120.0, gt=0)
    """Seconds per answer."""
    attempts: int = Field(default=4, ge=1)
    """Per question: after errors, refusals and malformed answers."""
    retry_wait: float = Field(default=1.0, gt=0)
    """Seconds before the first retry after an error; each further wait is twice as long, with jitter."""
    input_price: float = Field(default=0.0, ge=0)
    """Per million tokens, in any currency; the cost in the metadata uses the same one."""
    output_price: float = Field(default=0.0, ge=0)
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
            raise ValueError("name an environment variable, such as OPENAI_API_KEY, not the key itself")
        return value


class InClusterVllm(Asked):
    """vLLM on the cluster's own GPUs. `model` is a folder or a hub name."""

    kind: Literal["vllm"] = "vllm"
    model: Annotated[str, Weights()]
    engines: int = Field(default=1, ge=1)
    """Replicas; each takes the GPUs that one engine needs."""
    batch_size: int = Field(default=64, ge=1)
    max_model_len: int = Field(default=8192, ge=512)
    command: str | None = Field(default=None, pattern=r"\S")
    """Starts a server from another environment, such as `/opt/vllm/bin/vllm serve`; no shell reads it.
    Null runs vLLM in this environment, through `ray.data.llm`."""
    gpus: int = Field(default=1, ge=0)
    """With `command`: of each server."""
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
    """An image-text-to-text model of transformers, loaded by each worker. `model` is a folder or hub name."""

    kind: Literal["transformers"] = "transformers"
    model: Annotated[str, Weights()]
    max_tokens: int = Field(default=256, ge=1)
    """Per answer. Of a longer one, the finished sentences count."""
    fill_captions: bool = True
    split_images: bool = False
    """Whether a model that can tile images does so. That shows it small print, and takes much longer."""
    repetition_penalty: float = Field(default=1.1, ge=1)
    """For tokens that are already in the answer; those of the prompt are not penalised."""
    attempts: int = Field(default=2, ge=1)
    """Per question: after refusals and malformed answers."""
    device: Literal["auto", "cpu", "cuda"] = "auto"
    """`auto`: a GPU per worker, if there are any."""
    workers: int | None = Field(default=None, ge=1)
    """Null: one per GPU; on CPUs, as many as cores and memory allow."""
    threads: int = Field(default=1, ge=1)
    """Of each worker on a CPU."""
    batch_size: int = Field(default=8, ge=1)


VlmSettings = Annotated[
    SourceText | OpenAiEndpoint | InClusterVllm | TransformersModel, Field(discriminator="kind")
]


def fills_captions(settings: VlmSettings) -> bool:
    """Whether a model writes the captions that a source lacks."""
    return isinstance(settings, Asked) and settings.fill_captions
