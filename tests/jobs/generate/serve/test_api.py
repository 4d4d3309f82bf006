"""The official client against the builtin model; `make chaos` runs the same against `nextscale serve`."""

from __future__ import annotations

import asyncio
import base64
import io
import json
import struct
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import openai
import psutil
import pytest
from PIL import Image
from tests.forked_workers import descendants
from tests.jobs.generate.serve.support import PROMPT, SEED, Together, about, opened, served, shows
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.system.web import MAX_BODY_BYTES
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.order import Order, Picture
from nextscale.model.inference.generator import sample_seeds

SCALES = 6


def test_it_draws_what_the_command_draws_and_says_how(circle: bytes, engine: Engine) -> None:
    model = engine.trained
    generator = load_generator(model.transformer, model.tokenizer, model.levels[model.level], "builtin")
    (expected,) = generator.sample(PROMPT, sample_seeds(3, PROMPT, 1), model.sampling)
    drawn = Image.open(io.BytesIO(circle))
    assert drawn.tobytes() == expected.tobytes()
    assert shows(drawn, "red", "circle", "white")
    assert json.loads(drawn.info["nextscale"]).items() >= {"prompt": PROMPT, "seed": 3}.items()


@pytest.mark.integration
def test_number_size_and_format(client: openai.OpenAI) -> None:
    (model,) = client.models.list()
    assert client.models.retrieve(model.id) == model
    answer = client.images.generate(
        model=model.id, prompt="a zebra", n=5, size="32x32", output_format="webp", response_format="url"
    )
    files = [httpx.get(one.url, timeout=DEADLINE_SECONDS).content for one in answer.data]
    drawn = [Image.open(io.BytesIO(file)) for file in files]
    assert [(one.size, one.format) for one in drawn] == [((32, 32), "WEBP")] * 5
    assert len(set(files)) > 1
    assert answer.adjustments == []
    assert answer.usage.output_tokens == 5 * (1 + 4 + 9 + 16)
    assert answer.unknown_words == ["zebra"]


@pytest.mark.parametrize(("asked", "sent"), [(0, 0), (2, 2), (64, SCALES - 1)])
def test_scales_are_streamed(client: openai.OpenAI, circle: bytes, asked: int, sent: int) -> None:
    *early, last = client.images.generate(prompt=PROMPT, stream=True, partial_images=asked, extra_body=SEED)
    assert [event.partial_image_index for event in early] == list(range(sent))
    assert len({event.b64_json for event in (*early, last)}) == sent + 1
    assert (last.type, base64.b64decode(last.b64_json)) == ("image_generation.completed", circle)


@pytest.mark.integration
def test_it_edits_one_picture_or_several(client: openai.OpenAI, circle: bytes) -> None:
    one = client.images.edit(prompt="Change the background to black.", image=circle, extra_body=SEED)
    assert shows(opened(one.data[0].b64_json), "red", "circle", "black")
    (two,) = client.images.edit(prompt="<image> and <image>", image=[circle, circle], stream=True)
    assert json.loads(opened(two.b64_json).info["nextscale"])["prompt"] == "<image> and <image>"
    assert two.type == "image_edit.completed"
    assert two.usage.input_tokens_details.image_tokens == 2 * one.usage.input_tokens_details.image_tokens


@pytest.mark.integration
def test_it_chats_about_a_picture(client: openai.OpenAI, circle: bytes) -> None:
    ask = {"model": "builtin", "messages": about(circle), "temperature": 0}
    (whole,) = client.chat.completions.create(**ask).choices
    assert "red circle" in whole.message.content
    assert whole.finish_reason == "stop"
    *chunks, last = client.chat.completions.create(
        **ask, stream=True, stop="d cir", stream_options={"include_usage": True}
    )
    pieces = [chunk.choices[0].delta.content or "" for chunk in chunks]
    assert "".join(pieces) == whole.message.content.partition("d cir")[0]
    assert last.usage.completion_tokens > 0
    short = client.chat.completions.create(**ask, max_completion_tokens=2, n=2)
    assert [choice.finish_reason for choice in short.choices] == ["length"] * 2
    assert short.usage.completion_tokens == 4


def test_it_answers_with_a_picture_that_can_be_sent_back(client: openai.OpenAI) -> None:
    messages: list[Any] = [{"role": "user", "content": "a blue star"}]
    with client.chat.completions.stream(
        model="builtin", messages=messages, modalities=["image"], seed=1
    ) as stream:
        answer = stream.get_final_completion().choices[0].message
    assert shows(opened(answer.images[0]["image_url"]["url"]), "blue", "star")
    messages += [answer, {"role": "user", "content": "What is this <image>?"}]
    assert (
        client.chat.completions.create(model="builtin", messages=messages, max_tokens=1).usage.prompt_tokens
        > 130
    )


@pytest.mark.integration
def test_bad_requests_are_told_why(client: openai.OpenAI, circle: bytes) -> None:
    header = b"IHDR" + struct.pack(">II", 90_000, 90_000) + circle[24:29]
    bomb = circle[:12] + header + struct.pack(">I", zlib.crc32(header)) + circle[33:]
    own = {"url": f"{client.base_url}models"}
    remote = [{"role": "user", "content": [{"type": "image_url", "image_url": own}]}]
    draw, edit, chat = client.images.generate, client.images.edit, client.chat.completions.create
    for call, options, status, words in [
        (draw, {"prompt": "a", "model": "bultin"}, 404, "Models: builtin"),
        (draw, {"prompt": "a", "size": "5000x64", "stream": True}, 400, "size: is too large"),
        (draw, {"prompt": "a", "size": "0x0"}, 400, "size: must be auto, or a width and a height"),
        (draw, {"prompt": "a", "n": 10_000}, 400, "n: Input should be less"),
        (draw, {"prompt": " "}, 400, "is empty"),
        (draw, {"prompt": "x " * 50_000}, 400, "shorten the prompt"),
        (edit, {"prompt": "a", "image": bomb}, 400, "pixels"),
        (edit, {"prompt": "a", "image": b"<svg/>"}, 400, "image 1 cannot be used"),
        (edit, {"prompt": "a", "image": [circle] * 17}, 400, "at most 16"),
        (edit, {"prompt": "a", "image": circle, "mask": b"<svg/>"}, 400, "mask: cannot be used"),
        (edit, {"prompt": "a", "image": bytes(MAX_BODY_BYTES)}, 413, "fewer or smaller"),
        (chat, {"messages": about(bomb)}, 400, "pixels"),
        (chat, {"messages": remote}, 400, "not fetched"),
        (
            chat,
            {"messages": about(circle), "response_format": {"type": "json_object"}},
            400,
            "response_format",
        ),
        (draw, {"prompt": "a", "extra_headers": {"origin": "http://evil.example"}}, 403, "Cross-site"),
    ]:
        with pytest.raises(openai.APIStatusError, match=words) as refused:
            call(**{"model": "builtin", **options})
        assert refused.value.status_code == status


@pytest.mark.integration
def test_orders_in_a_batch_do_not_touch_each_other(engine: Engine) -> None:
    class Impatient(Order):
        def tell(self, event: Any) -> None:
            super().tell(event)
            self.abandoned |= isinstance(event, Picture)

    async def first_picture(models: Together, kind: type[Order] = Order, **more: Any) -> Any:
        order = kind(
            **{"model": None, "turns": [[PROMPT]], "mode": "picture", "samples": 1, "seed": 0, **more}
        )
        return np.asarray((await anext((await order.place(models))[1])).image, int)

    async def among_others() -> list[Any]:
        models = Together(engine, 4)
        others = [{"turns": [["x " * 50_000]]}, {"kind": Impatient, "previews": 9}, {"turns": [["a star"]]}]
        return await asyncio.gather(
            *(first_picture(models, **more) for more in [{}, *others]), return_exceptions=True
        )

    alone, before = asyncio.run(first_picture(Together(engine, 1))), engine.steps
    same, invalid, _, other = asyncio.run(among_others())
    assert np.abs(same - alone).max() <= 1 < np.abs(other - alone).max()
    assert isinstance(invalid, UserError)
    assert engine.steps - before == 2 * SCALES + 2, "the abandoned one takes only one more step"


@pytest.mark.chaos
def test_a_shared_server_limits_its_queue_and_outlives_its_replica(tmp_path: Path) -> None:
    with (
        (tmp_path / "log").open("w") as log,
        served("--share", "--batch", "1", "--queue", "2", "--device", "cpu", log=log) as (
            address,
            process,
            lines,
        ),
    ):
        metrics, key = (line.split()[-1] for line in lines[-3:-1])

        def draw(key: str = key) -> int:
            body, headers = {"prompt": PROMPT, "n": 8}, {"authorization": f"Bearer {key}"}
            return httpx.post(
                f"{address}/v1/images/generations", json=body, headers=headers, timeout=JOB_DEADLINE_SECONDS
            ).status_code

        assert draw("wrong") == 401
        client = openai.OpenAI(base_url=f"{address}/v1", api_key=key, max_retries=0)
        (kept,) = client.images.generate(prompt=PROMPT, model="dall-e-2", response_format="url").data
        client.images.generate(prompt=PROMPT, extra_body={"steps\x1b": 9})
        with pytest.raises(openai.BadRequestError):
            client.images.generate(prompt=PROMPT, background="transparent")
        said = (tmp_path / "log").read_text
        refusal = "answered 400 to /v1/images/generations: background:"
        wait_until(lambda: refusal in said(), "the refusal in the log", details=said)
        assert "adjusted steps?: is not supported" in said()
        assert "adjusted model: builtin answered in place of dall-e-2" in said()
        with ThreadPoolExecutor(24) as threads:
            assert set(threads.map(draw, [key] * 24)) == {200, 503}
        killed = 0
        for child in descendants(process.pid):
            with suppress(psutil.NoSuchProcess):
                if "ServeReplica" in " ".join(child.cmdline()):
                    child.kill()
                    killed += 1
        assert killed == 1
        wait_until(
            lambda: draw() == 200, "a new replica to answer", seconds=JOB_DEADLINE_SECONDS, interval=0.3
        )
        image = httpx.get(kept.url, timeout=DEADLINE_SECONDS).content
        assert image.startswith(b"\x89PNG"), "from another replica, and without the key"
        wait_until(
            lambda: "serve_num_http_requests" in httpx.get(metrics, timeout=DEADLINE_SECONDS).text,
            "the request metrics",
            interval=0.3,
        )
