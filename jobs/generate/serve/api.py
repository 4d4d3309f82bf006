"""Implement OpenAI's image and chat endpoints on top of any `Models` backend. Does not import torch."""

from __future__ import annotations

import base64
import json
import logging
import time
import uuid
from asyncio import create_task, to_thread
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Annotated, Any

from fastapi import APIRouter, Depends, FastAPI, Form, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response, StreamingResponse
from starlette.exceptions import HTTPException
from starlette.types import Receive, Scope, Send

from nextscale.infra.errors import UserError
from nextscale.jobs.generate.serve.bodies import Body, Chat, Drawing, Editing
from nextscale.jobs.generate.serve.foreign_parameters import OPENAI_MODEL
from nextscale.jobs.generate.serve.image_store import ROUTE, SECONDS, MemoryStore, Store
from nextscale.jobs.generate.serve.order import (
    Accepted,
    Ended,
    Event,
    Models,
    Order,
    Picture,
    Text,
    _NoMemoryError,
)
from nextscale.jobs.generate.serve.resize import resize_to
from nextscale.model.images.encoding import encode_image
from nextscale.model.inference.outputs import png_bytes, with_pictures

Json = dict[str, Any]

_LOG = logging.getLogger(__name__)
_routes = APIRouter()

_FORMS = ("multipart/form-data", "application/x-www-form-urlencoded")

_QUALITY = 95
"""The default compression quality of JPEG and WebP responses."""


def create_api(models: Models, store: Store | None = None, log: Callable[[str], None] = _LOG.info) -> FastAPI:
    """Build the FastAPI application with the OpenAI-compatible routes, to be mounted at /v1.

    Args:
        store: the storage for images that are returned as URLs. The default keeps them in this process.
        log: a function that logs why requests were refused and how they were adjusted, because many clients
            do not show this.
    """
    # Both documentation pages are disabled, because they would load scripts from other hosts.
    api = FastAPI(title="nextscale", docs_url=None, redoc_url=None)
    api.state.models, api.state.store, api.state.log = models, store or MemoryStore(), log
    api.include_router(_routes)
    for kind in (UserError, RequestValidationError, HTTPException, RuntimeError):
        api.add_exception_handler(kind, lambda request, error: JSONResponse(*_error_response(request, error)))
    return api


@_routes.get("/models")
def list_models(request: Request) -> Json:
    """List the served models, whose names a request may give as `model`."""
    names = request.app.state.models.names()
    models = [{"id": name, "object": "model", "created": 0, "owned_by": "nextscale"} for name in names]
    return {"object": "list", "data": models}


@_routes.get("/models/{name:path}")
def find_model(request: Request, name: str) -> Json:
    """Return the entry of the served model with this name, or respond with 404 if there is none."""
    models: dict[str, Json] = {model["id"]: model for model in list_models(request)["data"]}
    if name not in models:
        raise HTTPException(404, f"model: there is no model called {name!r}. Models: {', '.join(models)}")
    return models[name]


def _require_form(request: Request) -> None:
    """Refuse a body that is no form. Validation would report its fields as missing."""
    if not request.headers.get("content-type", "").lower().startswith(_FORMS):
        raise UserError("must be multipart/form-data", "body", "Upload the image as the form's file `image`")


def _refuse_form(request: Request) -> None:
    if request.headers.get("content-type", "").lower().startswith(_FORMS):
        raise UserError("must be JSON", "body", "Send it with Content-Type: application/json")


@_routes.post("/images/generations", dependencies=[Depends(_refuse_form)])
async def draw(request: Request, body: Drawing) -> Response:
    """Generate images from a text prompt."""
    return await _respond_with_images(
        request, body, body.order(with_pictures(body.prompt, [])), "image_generation"
    )


@_routes.post("/images/edits", dependencies=[Depends(_require_form)])
async def edit(request: Request, body: Annotated[Editing, Form()]) -> Response:
    """Edit the uploaded images according to a prompt, optionally only within a mask."""
    prompt, mask = await to_thread(body._inputs)
    order = replace(body.order(prompt), mask=mask, prompt_kind=body.prompt_kind)
    return await _respond_with_images(request, body, order, "image_edit")


@_routes.get(ROUTE + "{name}")
@_routes.head(ROUTE + "{name}", include_in_schema=False)
async def _image_file(request: Request, name: str) -> Response:
    """Return the file of a generated image that was requested as a URL, or 404 if it has expired."""
    data = await request.app.state.store.get(name)
    if data is None:
        raise HTTPException(
            404, f"url: images are kept for {SECONDS // 60} minutes at most. Generate it again"
        )
    headers = {"Cache-Control": f"private, max-age={SECONDS}", "X-Content-Type-Options": "nosniff"}
    return Response(data, headers=headers, media_type=f"image/{name.rpartition('.')[2]}")


@_routes.post("/chat/completions", dependencies=[Depends(_refuse_form)])
async def chat(request: Request, body: Chat) -> Response:
    """Answer a chat with text, images or both, as selected by `modalities`."""
    order = body.order(await to_thread(body.turns))
    accepted, events = await _submit_order(request, body, order)
    head = {"id": f"chatcmpl-{uuid.uuid4().hex}", "created": int(time.time()), "model": accepted.model}
    head |= {"system_fingerprint": accepted.made_by["model"], "seed": body.seed}
    head |= {"adjustments": accepted.adjustments, "warnings": accepted.warnings}
    chunks = _chat_chunks(body, accepted, events)
    if body.stream:
        head["object"] = "chat.completion.chunk"
        with_usage = body.stream_options.get("include_usage")
        sent = (head | chunk async for chunk in chunks if chunk["choices"] or with_usage)
        return _Events(request, order, sent)
    *deltas, last = await _collect_chunks(request, order, chunks)
    choices: list[Json] = [
        {"index": n, "message": {"role": "assistant", "content": ""}} for n in range(body.n)
    ]
    for (new,) in (chunk["choices"] for chunk in deltas):
        choice = choices[new["index"]]
        choice["finish_reason"] = new["finish_reason"]
        choice["message"]["content"] += new["delta"].get("content", "")
        if "images" in new["delta"]:
            choice["message"].setdefault("images", []).extend(new["delta"]["images"])
    return JSONResponse(head | last | {"object": "chat.completion", "choices": choices})


async def _submit_order(request: Request, body: Body, order: Order) -> tuple[Accepted, AsyncIterator[Event]]:
    """Submit a client's request to the model that it names, and wait until the request is accepted.

    Return the `Accepted` event, and an iterator over the later events, which carry the generated output.
    """
    lines, asked = body.adjustments(), order.model
    if (
        asked
        and OPENAI_MODEL.fullmatch(asked)
        and asked not in await to_thread(request.app.state.models.names)
    ):
        order.model = None
    elif asked:
        await to_thread(find_model, request, asked)
    accepted, events = await order.place(request.app.state.models)
    if asked != order.model:
        lines.insert(0, f"model: {accepted.model} answered in place of {asked}")
    lines += accepted.adjustments
    for line in lines:
        request.app.state.log(f"adjusted {line}")
    return replace(accepted, adjustments=lines), (await _resize_event(one, order) async for one in events)


async def _resize_event(event: Event, order: Order) -> Event:
    if isinstance(event, Picture) and order.size:
        return replace(event, image=await to_thread(resize_to, event.image, order.size))
    return event


async def _collect_chunks(request: Request, order: Order, chunks: AsyncIterator[Json]) -> list[Json]:
    """Collect all chunks of a response that is not streamed, and abort if the client disconnects first."""

    async def watch() -> None:
        if (await request.receive())["type"] == "http.disconnect":
            order.tell(HTTPException(499, "the client disconnected"))

    watching = create_task(watch())
    try:
        return [chunk async for chunk in chunks]
    finally:
        watching.cancel()
        order.abandoned = True


async def _respond_with_images(request: Request, body: Drawing, order: Order, kind: str) -> Response:
    accepted, events = await _submit_order(request, body, order)
    chunks = _image_chunks(body, accepted, events, kind)
    if body.response_format == "url":
        chunks = (await _with_url(request, chunk) async for chunk in chunks)
    if body.stream:
        return _Events(request, order, chunks)
    finished = sorted(await _collect_chunks(request, order, chunks), key=lambda chunk: chunk["index"])
    data = [{name: chunk[name] for name in (body.response_format, "revised_prompt")} for chunk in finished]
    usage = _image_usage(accepted, sum(chunk["usage"]["output_tokens"] for chunk in finished))
    names = ("size", "output_format", "background", "model", "seed", "unknown_words", "adjustments")
    common = {name: finished[0][name] for name in (*names, "warnings", "reconstruction")}
    return JSONResponse({"created": int(time.time()), "data": data, "usage": usage, **common})


async def _with_url(request: Request, chunk: Json) -> Json:
    """Store the image of a `completed` event, and add its URL to the event. Other events are unchanged.

    The URL uses the host name by which the client reached the server.
    """
    if not chunk["type"].endswith(".completed"):
        return chunk
    name = await request.app.state.store.put(base64.b64decode(chunk["b64_json"]), chunk["output_format"])
    root = request.url.path.rpartition("/images/")[0]
    return chunk | {"url": str(request.url.replace(path=root + ROUTE + name, query=""))}


async def _image_chunks(
    body: Drawing, accepted: Accepted, events: AsyncIterator[Event], kind: str
) -> AsyncIterator[Json]:
    """Convert an order's events to OpenAI's `partial_image` and `completed` image events."""
    common: Json = {"background": "opaque", "quality": "auto", "output_format": body.output_format}
    common |= {"created_at": int(time.time()), "seed": body.seed, "unknown_words": accepted.unknown_words}
    common |= {"model": accepted.model, "adjustments": accepted.adjustments, "warnings": accepted.warnings}
    garbled = accepted.reconstruction
    common["reconstruction"] = garbled and base64.b64encode(await to_thread(png_bytes, garbled, {})).decode()
    file = body.output_format, _QUALITY if body.output_compression is None else body.output_compression
    thoughts: dict[int, str] = defaultdict(str)
    previews: dict[int, int] = defaultdict(int)
    latest: dict[int, Json] = {}
    async for event in events:
        match event:
            case Text(sample, text):
                thoughts[sample] += text
            case Picture(sample, image, finished):
                latest[sample] = common | {
                    "index": sample,
                    "size": f"{image.width}x{image.height}",
                    "b64_json": await to_thread(_encode, event, accepted, *file),
                    "revised_prompt": thoughts.get(sample),
                }
                if not finished:
                    yield latest[sample] | {
                        "type": f"{kind}.partial_image",
                        "partial_image_index": previews[sample],
                    }
                    previews[sample] += 1
            case Ended(sample, tokens):
                yield latest.pop(sample) | {
                    "type": f"{kind}.completed",
                    "usage": _image_usage(accepted, tokens),
                }


def _image_usage(accepted: Accepted, written: int) -> Json:
    details = {"text_tokens": accepted.text_tokens, "image_tokens": accepted.image_tokens}
    read = sum(details.values())
    return {
        "input_tokens": read,
        "input_tokens_details": details,
        "output_tokens": written,
        "total_tokens": read + written,
    }


async def _chat_chunks(body: Chat, accepted: Accepted, events: AsyncIterator[Event]) -> AsyncIterator[Json]:
    """Convert an order's events to OpenAI's chat chunks, followed by a chunk with the token usage.

    Images are sent under `images`, as in OpenRouter's API.
    """

    def chunk(sample: int, delta: Json, reason: str | None = None) -> Json:
        return {"choices": [{"index": sample, "delta": delta, "finish_reason": reason}]}

    read, written, pictures = accepted.text_tokens + accepted.image_tokens, 0, [0] * body.n
    for sample in range(body.n):
        yield chunk(sample, {"role": "assistant", "content": ""})
    async for event in events:
        match event:
            case Text(sample, text):
                yield chunk(sample, {"content": text})
            case Picture(sample):
                url = f"data:image/png;base64,{await to_thread(_encode, event, accepted, 'png')}"
                picture = {"index": pictures[sample], "type": "image_url", "image_url": {"url": url}}
                pictures[sample] += 1
                yield chunk(sample, {"images": [picture]})
            case Ended(sample, tokens, cut_off):
                written += tokens
                yield chunk(sample, {}, "length" if cut_off else "stop")
    usage = {"prompt_tokens": read, "completion_tokens": written, "total_tokens": read + written}
    yield {"choices": [], "usage": usage}


def _encode(picture: Picture, accepted: Accepted, output_format: str, quality: int = _QUALITY) -> str:
    """Encode an image as a base64 file in the given format. A PNG includes the image's provenance."""
    if output_format == "png":
        return base64.b64encode(
            png_bytes(picture.image, {**accepted.made_by, "sample": picture.sample})
        ).decode()
    return base64.b64encode(encode_image(picture.image, output_format, quality=quality)).decode()


class _Events(StreamingResponse):
    """A streaming response of server-sent events, which cancels generation when it ends for any reason."""

    def __init__(self, request: Request, order: Order, chunks: AsyncIterator[Json]) -> None:
        # Without these headers, nginx would buffer the events.
        headers = {"Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
        super().__init__(self._lines(chunks), headers=headers, media_type="text/event-stream")
        self._request, self._order = request, order

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._order.abandoned = True

    async def _lines(self, chunks: AsyncIterator[Json]) -> AsyncIterator[str]:
        try:
            async for chunk in chunks:
                name = f"event: {chunk['type']}\n" if "type" in chunk else ""
                yield f"{name}data: {json.dumps(chunk)}\n\n"
        except Exception as error:  # the HTTP status is already sent, so the error becomes an event
            yield f"data: {json.dumps(_error_response(self._request, error)[0])}\n\n"
        yield "data: [DONE]\n\n"


def _error_response(request: Request, error: Exception) -> tuple[Json, int]:
    """Log an error, and return its JSON body in OpenAI's format together with its HTTP status."""
    message, status = str(error), 400
    if isinstance(error, RequestValidationError):
        deepest = max(error.errors(), key=lambda found: len(found["loc"]))
        # Leave out the type names that pydantic puts into the location of an error.
        path = [str(key) for key in deepest["loc"][1:] if "[" not in str(key)]
        message = f"{'.'.join(path) or 'body'}: {deepest['msg']}"
    elif isinstance(error, HTTPException):
        message, status = error.detail, error.status_code
    elif isinstance(error, _NoMemoryError):
        status = 503
    elif not isinstance(error, UserError):
        _LOG.error("a request failed", exc_info=error)
        status = 500
    kind = "server_error" if status >= 500 else "invalid_request_error"
    # The message may quote half a surrogate pair, which cannot be encoded.
    message = message.encode(errors="replace").decode()
    request.app.state.log(f"answered {status} to {request.url.path}: {message}")
    return {"error": {"message": message, "type": kind, "param": None, "code": None}}, status
