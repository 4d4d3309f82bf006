"""The server with little memory or time."""

import asyncio
from dataclasses import replace

import numpy as np
import pytest
import torch
from fastapi.testclient import TestClient
from tests.jobs.generate.serve.support import PROMPT, SEED, Together, opened

from nextscale.infra.notices import Notice
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.order import Order


def room_for(positions, engine):
    def check(_, inputs):
        if len(inputs[0]) > positions:
            raise torch.OutOfMemoryError(
                "CUDA out of memory. Tried to allocate 2.00 GiB.\nSee the documentation"
            )

    return engine._model.transformer.model.register_forward_pre_hook(check)


def test_a_request_without_room_gets_one_line_and_the_next_one_its_image(engine):
    ask = {"prompt": PROMPT, "size": "32x32", **SEED}
    client = TestClient(create_api(Together(engine, 1)))
    with room_for(20, engine):
        refused = client.post("/images/generations", json=ask)
        draft = client.post("/images/generations", json=ask | {"skipped_scales": 1})
    assert (refused.status_code, refused.json()["error"]["type"]) == (503, "server_error")
    assert (
        "not enough memory to generate this sample. Ask for a smaller `size`"
        in refused.json()["error"]["message"]
    )
    (*_, third, _) = engine._model.generate(PROMPT, level="small", show_scales=True, **SEED)
    assert opened(draft.json()["data"][0]["b64_json"]).tobytes() == third.tobytes()
    assert client.post("/images/generations", json=ask).status_code == 200
    assert client.post("/images/generations", json=ask | {"skipped_scales": 4}).status_code == 400


def test_only_the_request_that_does_not_fit_fails_in_a_batch(engine):
    async def picture(models, prompt):
        order = Order(model=None, turns=[[prompt]], mode="picture", samples=1, size=(32, 32), **SEED)
        _, events = await order.place(models)
        return (await anext(events)).image

    async def all_three():
        models, prompts = Together(engine, 3), [PROMPT, "a red circle " * 30, PROMPT]
        return await asyncio.gather(*(picture(models, one) for one in prompts), return_exceptions=True)

    with room_for(40, engine):
        first, long, last = asyncio.run(all_three())
    assert "not enough memory" in str(long)
    (alone,) = engine._model.generate(PROMPT, level="small", **SEED)
    assert np.abs(np.array([first, last], int) - np.array(alone)).max() <= 1


def test_a_request_that_overflows_in_the_default_fp16_is_answered_in_fp32(engine):
    half = Engine(engine.trained, 1, "float16")
    half._model.transformer.model.norm.weight.data.fill_(60_000)
    client, ask = TestClient(create_api(Together(half, 1))), {"prompt": PROMPT, "size": "32x32", **SEED}
    assert client.post("/images/generations", json=ask).status_code == 500
    # On a T4, a generator has this flag unless the user names the dtype.
    half._model._generator = replace(half._model._generator, may_use_fp32=True)
    with pytest.warns(Notice, match="now uses float32"):
        assert client.post("/images/generations", json=ask).status_code == 200
