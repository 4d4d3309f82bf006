"""The bodies of OpenAI's requests. Options that only tune OpenAI's own models are ignored; those that would
change what the answer means are refused."""

from __future__ import annotations

import base64
import secrets
from collections.abc import Sequence
from itertools import groupby
from typing import Annotated, Any, Literal

from fastapi import UploadFile
from PIL import Image
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, model_validator

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.captions import normalise
from nextscale.jobs.generation.output_files import Mode, Written
from nextscale.jobs.media.images import DecodeError, decode
from nextscale.jobs.serve.order import Order

MAX_PICTURES = 16
MAX_PIXELS = 64_000_000
"""Of all pictures in a request together."""
MAX_CHARACTERS = 200_000
MAX_SIDE = 4096
"""Pictures wait for the model at no more than this, the longest side of the paper's schedules."""

_UNSUPPORTED = ("mask", "tools", "functions", "logprobs", "audio")


def _as_in_training(text: str) -> str:
    whole = text.encode(errors="replace").decode()  # JSON can hold half a surrogate pair
    return "\n".join(map(normalise, whole.splitlines())).strip()


Prompt = Annotated[str, Field(max_length=MAX_CHARACTERS), AfterValidator(_as_in_training)]
Guidance = Annotated[float, Field(ge=0, le=100)]
Temperature = Annotated[float, Field(ge=0.01, le=100)]
Stop = Annotated[str, Field(min_length=1, max_length=100)]


class Body(BaseModel):
    """What all requests have."""

    model_config = ConfigDict(allow_inf_nan=False)
    model: str | None = None
    n: int = Field(default=1, ge=1, le=16)
    seed: int = Field(default_factory=lambda: secrets.randbits(31), ge=0)
    size: str = Field(default="auto", pattern=r"^(auto|[1-9][0-9]{0,4}x[1-9][0-9]{0,4})$")
    stream: bool = False

    @model_validator(mode="before")
    @classmethod
    def _given(cls, values: Any) -> Any:
        """Clients send null for what they leave open."""
        if not isinstance(values, dict):
            return values
        if refused := [name for name in _UNSUPPORTED if values.get(name)]:
            raise ValueError(f"{refused[0]} is not supported")
        given = {name: value for name, value in values.items() if value is not None}
        if given.get("seed") in (-1, "-1"):  # as in vLLM
            del given["seed"]
        return given

    def _order(self, turns: Sequence[Written], mode: Mode, **more: Any) -> Order:
        if not turns[-1]:
            raise UserError("is empty", "prompt", "Send a text or a picture")
        width, _, height = self.size.partition("x")
        size = (int(width), int(height)) if height else None
        return Order(
            model=self.model, turns=turns, mode=mode, samples=self.n, seed=self.seed, size=size, **more
        )


class Drawing(Body):
    """POST /v1/images/generations. From `think` on, the options are those of `nextscale generate`."""

    prompt: Prompt
    response_format: Literal["b64_json", "url"] = "b64_json"
    output_format: Literal["png", "jpeg", "webp"] = "png"
    partial_images: int = Field(default=0, ge=0, le=64)
    think: bool = False
    guidance: Guidance | None = None
    image_guidance: Guidance | None = None
    temperature: Temperature | None = None
    final_temperature: Temperature | None = None

    def order(self, prompt: Written) -> Order:
        """The order, for the prompt with its pictures."""
        names = {"guidance", "image_guidance", "temperature", "final_temperature"}
        sampling = self.model_dump(include=names, exclude_none=True)
        previews = self.partial_images if self.stream else 0
        return self._order(
            [prompt],
            "think" if self.think else "picture",
            sampling=sampling,
            previews=previews,
            prompt=self.prompt,
        )


class Editing(Drawing):
    """POST /v1/images/edits, a form."""

    image: list[UploadFile] = []
    several: list[UploadFile] = Field(default=[], alias="image[]")

    def pictures(self) -> list[Image.Image]:
        """The decoded uploads."""
        if not self.image and not self.several:
            raise UserError("is missing", "image", "Upload a picture, or use /v1/images/generations")
        return _decode([upload.file.read() for upload in (*self.image, *self.several)])


class TextContent(BaseModel):
    """A text in a message."""

    type: Literal["text"] = "text"
    text: str


class ImageUrl(BaseModel):
    """Where a picture is. Only `data:` URLs are read: others would let callers reach into our network."""

    url: str


class ImageContent(BaseModel):
    """A picture in a message."""

    type: Literal["image_url"]
    image_url: ImageUrl

    def data(self) -> bytes:
        """The picture's file."""
        head, _, encoded = self.image_url.url.partition(",")
        fix = "Send it as data:image/png;base64,..."
        if not (head.startswith("data:") and head.endswith(";base64")):
            raise UserError("pictures are not fetched", "image_url", fix)
        try:
            return base64.b64decode(encoded)
        except ValueError as error:
            raise UserError("is not base64", "image_url", fix) from error


Content = Annotated[TextContent | ImageContent, Field(discriminator="type")]


class Message(BaseModel):
    """A message. Those of the system are read as the beginning of the next question."""

    role: Literal["system", "developer", "user", "assistant"]
    content: str | Annotated[list[Content], Field(max_length=64)] | None = None
    images: list[ImageContent] | None = Field(default=None, max_length=MAX_PICTURES)
    """What the model drew, as in its answers."""

    def parts(self) -> list[TextContent | ImageContent]:
        """Its texts and pictures, in order."""
        content = [TextContent(text=self.content)] if isinstance(self.content, str) else self.content
        return [*(content or ()), *(self.images or ())]


class Chat(Body):
    """POST /v1/chat/completions."""

    messages: list[Message] = Field(min_length=1, max_length=1000)
    modalities: frozenset[Literal["text", "image"]] = frozenset({"text"})
    max_tokens: int = Field(default=256, ge=1)
    max_completion_tokens: int | None = Field(default=None, ge=1)
    temperature: float | None = Field(default=None, ge=0, le=2)
    top_p: float = Field(default=1.0, gt=0, le=1)
    stop: Stop | Annotated[list[Stop], Field(max_length=16)] = []
    stream_options: dict[str, bool | None] = {}
    response_format: dict[Literal["type"], Literal["text"]] = {}

    def turns(self) -> list[Written]:
        """Questions and answers in turn, with their pictures decoded."""
        if self.messages[-1].role == "assistant":
            raise UserError("the last one is the assistant's", "messages", "End with a question")
        sides = groupby(self.messages, key=lambda message: message.role == "assistant")
        turns = [[part for message in messages for part in message.parts()] for _, messages in sides]
        parts = [part for turn in turns for part in turn]
        if sum(len(part.text) for part in parts if isinstance(part, TextContent)) > MAX_CHARACTERS:
            raise UserError(f"have over {MAX_CHARACTERS:,} characters", "messages", "Leave out the oldest")
        pictures = iter(_decode([part.data() for part in parts if isinstance(part, ImageContent)]))
        read = [
            _joined([_as_in_training(p.text) if isinstance(p, TextContent) else next(pictures) for p in turn])
            for turn in turns
        ]
        return [[], *read] if self.messages[0].role == "assistant" else read

    def order(self, turns: Sequence[Written]) -> Order:
        """The order, for the turns of the messages."""
        mode: Mode = "text"
        if "image" in self.modalities:
            mode = "interleaved" if "text" in self.modalities else "picture"
        sampling: dict[str, float] = {"top_p": self.top_p}
        if self.temperature is not None:
            sampling |= {"temperature": self.temperature} if self.temperature >= 0.01 else {"top_k": 1}
        stop = [self.stop] if isinstance(self.stop, str) else self.stop
        max_text = self.max_completion_tokens or self.max_tokens
        return self._order(turns, mode, text_sampling=sampling, max_text=max_text, stop=stop)


def _joined(parts: Written) -> Written:
    """Make neighbouring texts the lines of one."""
    joined: list[str | Image.Image] = []
    for is_text, same in groupby((part for part in parts if part != ""), lambda part: isinstance(part, str)):
        neighbours = list(same)
        joined += ["\n".join(map(str, neighbours))] if is_text else neighbours
    return joined


def _decode(files: Sequence[bytes]) -> list[Image.Image]:
    """Decode the pictures of a request; their sizes are checked before."""
    if len(files) > MAX_PICTURES:
        raise UserError(f"{len(files)} pictures", "image", f"Send at most {MAX_PICTURES}")
    pictures, left = [], MAX_PIXELS
    for number, data in enumerate(files, 1):
        try:
            picture = decode(data, left)
        except DecodeError as error:
            fix = f"Send PNG, JPEG or WebP, with at most {MAX_PIXELS:,} pixels in all"
            raise UserError(f"picture {number} cannot be used: {error.detail}", "image", fix) from error
        left -= picture.width * picture.height
        picture.thumbnail((MAX_SIDE, MAX_SIDE))
        pictures.append(picture)
    return pictures
