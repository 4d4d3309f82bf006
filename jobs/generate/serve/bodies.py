"""Define and validate the bodies of OpenAI-style requests, and convert them to orders.

No parameter is silently dropped. Each is applied, is refused, or is reported as an adjustment in the
response.
"""

from __future__ import annotations

import base64
import re
import secrets
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Annotated, Any, ClassVar, Literal, Self

from fastapi import UploadFile
from PIL import Image, ImageOps
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, create_model, model_validator
from pydantic_core import PydanticCustomError

from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.generate.serve.conversation import DecodedMessage, verbatim
from nextscale.jobs.generate.serve.foreign_parameters import (
    CHAT_PARAMETER_RULES,
    IMAGE_PARAMETER_RULES,
    ParameterRule,
    mapped,
)
from nextscale.jobs.generate.serve.order import Order
from nextscale.model.images.decoding import decode_rgba
from nextscale.model.inference.inputs import normalise_prompts
from nextscale.model.inference.options import PromptKind
from nextscale.model.inference.outputs import Mode, Written, with_pictures
from nextscale.model.prompts.placeholders import IMAGE_MARK
from nextscale.model.transformer.generation.sampling_options import DEFAULTS, OPTIONS, TYPES

MAX_PICTURES = 16
MAX_PIXELS = 64_000_000
"""The maximum total number of pixels in a request's images, and separately in its response's images."""
MAX_CHARACTERS = 200_000
MAX_SIDE = 4096
"""The maximum image side in pixels, which is the longest side in the paper's schedules.

Larger uploads are scaled down before they are queued, and a larger `size` is refused.
"""

_SHARED_OPTIONS = ("temperature", "top_k", "top_p")
"""The sampling options that a chat applies to its text, or to its image if it generates no text."""
_TEXT_OPTIONS = tuple(name for name, option in OPTIONS.items() if option.for_text)
_IMAGE_OPTIONS = tuple(name for name in OPTIONS if name not in (*_SHARED_OPTIONS, *_TEXT_OPTIONS))
_REFUSED_WITHOUT_IMAGES = ("guidance", "image_guidance", "final_temperature", "skipped_scales")
"""The image sampling options that a text-only chat refuses. It ignores the other image options."""


def _normalise_prompt(text: str, mode: Mode = "picture") -> str:
    (prompt,) = normalise_prompts(text, mode)
    return prompt


Prompt = Annotated[str, Field(max_length=MAX_CHARACTERS), AfterValidator(_normalise_prompt)]
Guidance = Annotated[float, Field(**OPTIONS["guidance"].bounds)]
Stop = Annotated[str, Field(min_length=1, max_length=100)]


def _with_sampling_fields(body: type[BaseModel]) -> type[BaseModel]:
    """Add a field for each sampling option to a body class. None keeps the model's default."""
    fields: dict[str, Any] = {
        name: (TYPES[name] | None, Field(None, description=option.description, **option.bounds))
        for name, option in OPTIONS.items()
    }
    return create_model(body.__name__, __base__=body, __module__=__name__, __doc__=body.__doc__, **fields)


def _require_size(size: str) -> str:
    if not re.fullmatch("auto|[1-9][0-9]{0,4}x[1-9][0-9]{0,4}", size):
        raise PydanticCustomError(
            "size", "must be auto, or a width and a height of at least 1, such as 64x64"
        )
    return size


@_with_sampling_fields
class Body(BaseModel):
    """The fields that all request bodies share, including the sampling options."""

    model_config = ConfigDict(allow_inf_nan=False, extra="allow")
    _foreign: ClassVar[dict[str, ParameterRule]] = {}

    model: str | None = None
    n: int = Field(default=1, ge=1, le=16)
    seed: int = Field(default_factory=lambda: secrets.randbits(31), ge=0)
    size: Annotated[str, AfterValidator(_require_size)] = "auto"
    stream: bool = False
    negative_prompt: Prompt = ""
    guidance_scale: Guidance | None = None
    """An alias of `guidance`, the classifier-free guidance scale, as in diffusers."""
    guidance: Guidance | None = None
    """Declared here for type checkers, which do not see the fields that `_with_sampling_fields` adds."""

    @model_validator(mode="before")
    @classmethod
    def _given(cls, values: Any) -> Any:
        """Drop null fields and a seed of -1, which clients send to ask for the default."""
        if not isinstance(values, dict):
            return values
        given = {name: value for name, value in values.items() if value is not None}
        if given.get("seed") in (-1, "-1"):  # a random seed, as in vLLM
            del given["seed"]
        return given

    def adjustments(self) -> list[str]:
        """Return a note for each parameter of the request that the server ignores, independent of the model.

        Raises:
            UserError: a parameter has a value that can be neither applied nor safely ignored.
        """
        if None not in (self.guidance, self.guidance_scale) and self.guidance != self.guidance_scale:
            raise UserError("is another name for guidance", "guidance_scale", "Give only one of them")
        return mapped(self.model_extra or {}, self._foreign, type(self).model_fields)

    def _given_options(self, *names: str) -> dict[str, Any]:
        """Return the request's value for each sampling option in `names`, omitting options that are unset."""
        guidance = self.guidance if self.guidance_scale is None else self.guidance_scale
        values = dict(self) | {"guidance": guidance}
        return {name: values[name] for name in names if values[name] is not None}

    def _order(self, turns: Sequence[Written], mode: Mode, **more: Any) -> Order:
        if not turns[-1]:
            raise UserError("is empty", "prompt", "Send text or an image")
        width, _, height = self.size.partition("x")
        size = (int(width), int(height)) if height else None
        if size and (max(size) > MAX_SIDE or self.n * size[0] * size[1] > MAX_PIXELS):
            fix = f"Ask for sides of up to {MAX_SIDE:,}, and {MAX_PIXELS:,} pixels in all"
            raise UserError("is too large", "size", fix)
        more |= {"samples": self.n, "seed": self.seed, "size": size, "negative_prompt": self.negative_prompt}
        return Order(model=self.model, turns=turns, mode=mode, **more)


class Drawing(Body):
    """The body of POST /v1/images/generations, a text-to-image request.

    `think` and the sampling options have the same meaning as in `nextscale generate`.
    """

    _foreign = IMAGE_PARAMETER_RULES

    prompt: str = Field(max_length=MAX_CHARACTERS)
    response_format: Literal["b64_json", "url"] = "b64_json"
    output_format: Literal["png", "jpeg", "webp"] = "png"
    output_compression: int | None = Field(default=None, ge=0, le=100)
    """The quality of a JPEG or WebP file. Despite the name, a higher value means less compression."""
    partial_images: int = Field(default=0, ge=0, le=64)
    think: bool = False

    @model_validator(mode="after")
    def _normalise(self) -> Self:
        self.prompt = _normalise_prompt(self.prompt, "think" if self.think else "picture")
        return self

    def adjustments(self) -> list[str]:
        """Return a note for each ignored parameter, including `partial_images` without `stream`.

        Raises:
            UserError: a parameter cannot be ignored, such as `output_compression` for a PNG.
        """
        if self.output_format == "png" and self.output_compression not in (None, 100):
            raise UserError("PNG is lossless", "output_compression", "Set output_format to jpeg or webp")
        lines = super().adjustments()
        if self.partial_images and not self.stream:
            lines.append("partial_images: without stream, only the finished images are sent")
        return lines

    def order(self, prompt: Written) -> Order:
        """Build the generation order for this request. `prompt` is its text with any input images."""
        return self._order(
            [prompt],
            "think" if self.think else "picture",
            sampling=self._given_options(*OPTIONS),
            previews=self.partial_images if self.stream else 0,
            prompt=self.prompt,
        )


class Editing(Drawing):
    """The multipart form of POST /v1/images/edits, a request to edit or inpaint uploaded images."""

    image: list[UploadFile] = []
    several: list[UploadFile] = Field(default=[], alias="image[]")
    mask: UploadFile | None = None
    prompt_kind: PromptKind | None = None

    def pictures(self) -> list[Image.Image]:
        """Decode the uploaded images. Raise `UserError` if there are none."""
        if not self.image and not self.several:
            raise UserError("is missing", "image", "Upload an image, or use /v1/images/generations")
        return _decode([upload.file.read() for upload in (*self.image, *self.several)])

    def _inputs(self) -> tuple[Written, Image.Image | None]:
        """Return the prompt with the uploaded images inserted, and the decoded mask if there is one.

        The mask applies to the first upload, as in OpenAI's API.
        """
        pictures = self.pictures()
        if self.mask is None:
            return with_pictures(self.prompt, pictures), None
        first, *others = pictures
        if others and IMAGE_MARK in self.prompt:
            raise UserError(
                f"cannot be combined with several {IMAGE_MARK} placeholders", "mask", "Leave them out"
            )
        if self.n * first.width * first.height > MAX_PIXELS:
            raise UserError(f"would give over {MAX_PIXELS:,} pixels", "n", "Ask for fewer")
        # The model edits the last image in its context, so the masked image goes last.
        return with_pictures(self.prompt, [*others, first]), _read_mask(self.mask.file.read(), first.size)


class TextContent(BaseModel):
    """A text part of a chat message."""

    type: Literal["text"] = "text"
    text: str


class ImageUrl(BaseModel):
    """The URL of an image in a chat message.

    Only `data:` URLs are accepted, because fetching other URLs would let callers reach into our network.
    """

    url: str


class ImageContent(BaseModel):
    """An image part of a chat message."""

    type: Literal["image_url"]
    image_url: ImageUrl

    def data(self) -> bytes:
        """Return the bytes of the image file in the base64 `data:` URL. Raise `UserError` for other URLs."""
        head, _, encoded = self.image_url.url.partition(",")
        fix = "Send it as data:image/png;base64,..."
        if not (head.startswith("data:") and head.endswith(";base64")):
            raise UserError("image URLs are not fetched", "image_url", fix)
        try:
            return base64.b64decode(encoded)
        except ValueError as error:
            raise UserError("is not base64", "image_url", fix) from error


Content = Annotated[TextContent | ImageContent, Field(discriminator="type")]


class Message(BaseModel):
    """One message of a chat, with its role and content."""

    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: str | Annotated[list[Content], Field(max_length=64)] | None = None
    images: list[ImageContent] | None = Field(default=None, max_length=MAX_PICTURES)
    """The images that the model generated for this message, in the format of the server's responses."""

    def parts(self) -> list[TextContent | ImageContent]:
        """Return the message's text and image parts in order, followed by its generated images."""
        content = [TextContent(text=self.content)] if isinstance(self.content, str) else self.content
        return [*(content or ()), *(self.images or ())]


class Chat(Body):
    """The body of POST /v1/chat/completions, a chat request."""

    _foreign = CHAT_PARAMETER_RULES

    messages: list[Message] = Field(min_length=1, max_length=1000)
    modalities: frozenset[Literal["text", "image"]] = frozenset({"text"})
    max_tokens: int = Field(default=256, ge=1)
    max_completion_tokens: int | None = Field(default=None, ge=1)
    top_p: Annotated[float, Field(**OPTIONS["top_p"].bounds)] = 1.0
    stop: Stop | Annotated[list[Stop], Field(max_length=16)] = []
    stream_options: dict[Literal["include_usage", "include_obfuscation"], bool | None] = {}
    response_format: dict[Literal["type"], Literal["text"]] = {}
    verbatim: bool = False
    """Whether the model gets the messages unchanged, instead of rearranged into its training format."""
    reasoning_effort: str = Field(default="none", max_length=100)
    """Any value but `none` lets a model that has tokens for a `<think>` block reason before it answers."""

    def adjustments(self) -> list[str]:
        """Return a note for each ignored parameter, including image options in a text-only chat.

        Raises:
            UserError: `modalities` is empty, or a parameter cannot be ignored.
        """
        if not self.modalities:
            raise UserError("is empty", "modalities", "Ask for text, image or both")
        of_images = [
            *self._given_options(*_REFUSED_WITHOUT_IMAGES),
            *["negative_prompt"] * bool(self.negative_prompt),
        ]
        if of_images and "image" not in self.modalities:
            raise UserError(
                "applies only to images", of_images[0], "Leave it out, or add image to modalities"
            )
        lines = super().adjustments()
        if "image" not in self.modalities:
            ignored = [
                name
                for name, value in self._given_options(*_IMAGE_OPTIONS).items()
                if value != DEFAULTS[name]
            ]
            lines += [f"{name}: applies only to images, and was ignored" for name in ignored]
        if self.stream_options.get("include_obfuscation"):
            lines.append("stream_options: chunks are not padded")
        return lines

    def turns(self) -> list[Written]:
        """Return the messages as alternating user and assistant turns, with their images decoded."""
        return verbatim(self._decoded_messages)

    @cached_property
    def _decoded_messages(self) -> list[DecodedMessage]:
        if self.messages[-1].role == "assistant":
            raise UserError("the last message is the assistant's", "messages", "End with a question")
        parts = [part for message in self.messages for part in message.parts()]
        if sum(len(part.text) for part in parts if isinstance(part, TextContent)) > MAX_CHARACTERS:
            raise UserError(f"exceed {MAX_CHARACTERS:,} characters", "messages", "Remove the oldest")
        pictures = iter(_decode([part.data() for part in parts if isinstance(part, ImageContent)]))

        def read(message: Message) -> Iterator[str | Image.Image]:
            # Only a request for an image is a caption. Earlier answers and system prompts never are.
            mode = self._mode if message.role == "user" else "text"
            for part in message.parts():
                yield _normalise_prompt(part.text, mode) if isinstance(part, TextContent) else next(pictures)

        return [DecodedMessage(message.role, list(read(message))) for message in self.messages]

    @property
    def _mode(self) -> Mode:
        if "image" not in self.modalities:
            return "text"
        return "interleaved" if "text" in self.modalities else "picture"

    def order(self, turns: Sequence[Written]) -> Order:
        """Build the generation order for this chat, from its decoded turns and its sampling options."""
        mode = self._mode
        sampling, options = self._given_options(*_TEXT_OPTIONS), self._given_options(*_SHARED_OPTIONS)
        if mode != "text":
            sampling |= self._given_options(*_IMAGE_OPTIONS)
        # No text is generated, so the temperature, top_k and top_p must be meant for the image.
        if mode == "picture":
            given = {name: one for name, one in options.items() if name != "top_p" or one < 1}
            sampling, options = sampling | given, {}
        return self._order(
            turns,
            mode,
            messages=() if self.verbatim else self._decoded_messages,
            reasons=self.reasoning_effort != "none",
            sampling=sampling,
            text_sampling=options,
            max_text=self.max_completion_tokens or self.max_tokens,
            stop=[self.stop] if isinstance(self.stop, str) else self.stop,
        )


def _decode(files: Sequence[bytes]) -> list[Image.Image]:
    """Decode the image files of a request, checking the limits on their number and pixels first."""
    if len(files) > MAX_PICTURES:
        raise UserError(f"{len(files)} images", "image", f"Send at most {MAX_PICTURES}")
    pictures, left = [], MAX_PIXELS
    for number, data in enumerate(files, 1):
        try:
            picture = decode(data, left)
        except DecodeError as error:
            fix = f"Send PNG, JPEG or WebP, with at most {MAX_PIXELS:,} pixels in all"
            raise UserError(f"image {number} cannot be used: {error.detail}", "image", fix) from error
        left -= picture.width * picture.height
        picture.thumbnail((MAX_SIDE, MAX_SIDE))
        pictures.append(picture)
    return pictures


def _read_mask(data: bytes, size: tuple[int, int]) -> Image.Image:
    """Decode an uploaded inpainting mask to a binary image of the given size.

    Transparent pixels are selected, as in OpenAI's API. If there are none, white pixels are selected.
    """
    try:
        given = decode_rgba(data, MAX_PIXELS)
    except DecodeError as error:
        raise UserError(f"cannot be used: {error.detail}", "mask", "Send a PNG") from error
    if abs(given.width * size[1] - given.height * size[0]) > max(*given.size, *size):
        raise UserError("has a different shape from its image", "mask", "Send both in the same size")
    opacity = given.getchannel("A")
    redrawn = given.convert("L") if opacity.getextrema() == (255, 255) else ImageOps.invert(opacity)
    mask = redrawn.resize(size, Image.Resampling.NEAREST).convert("1", dither=Image.Dither.NONE)
    if mask.getbbox() is None:
        raise UserError(
            "selects nothing", "mask", "Make the region to regenerate transparent, or white on black"
        )
    return mask
