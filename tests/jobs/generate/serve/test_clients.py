"""Requests as Open WebUI, LiteLLM and the `openai` client send them, and what becomes of each parameter."""

import asyncio
import base64
import io
import json
import typing

import httpx
import numpy as np
import openai
import pytest
from openai.types import ImageEditParams, ImageGenerateParams
from openai.types.chat import CompletionCreateParams
from PIL import Image
from tests.jobs.generate.serve.support import PROMPT, SEED, Together, about, opened, shows
from tests.waiting import DEADLINE_SECONDS

import nextscale
from nextscale.jobs.generate.serve import engine as serving
from nextscale.jobs.generate.serve import image_store
from nextscale.jobs.generate.serve.bodies import Chat, Drawing, Editing
from nextscale.jobs.generate.serve.order import Order

TOOLS = [{"type": "function", "function": {"name": "get_time", "parameters": {"type": "object"}}}]


@pytest.fixture(scope="module")
def web_ui(client):
    """Open WebUI in a container: plain HTTP, with Docker's name for this machine in the header."""
    headers = {"Host": f"host.docker.internal:{client.base_url.port}", "Authorization": "Bearer none"}
    with httpx.Client(base_url=str(client.base_url), headers=headers, timeout=DEADLINE_SECONDS) as session:
        yield session


@pytest.fixture(scope="module")
def model():
    return nextscale.load("builtin")


def adjusted(lines):
    return [line.partition(":")[0] for line in lines]


def png(image):
    image.save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


def pixels(answer):
    return np.asarray(opened(answer.data[0].b64_json), int)


def test_open_webui_generates_with_its_defaults(web_ui):
    assert [one["id"] for one in web_ui.get("models").json()["data"]] == ["builtin"]
    body = {"model": "dall-e-2", "prompt": PROMPT, "n": 1, "size": "512x512", "response_format": "b64_json"}
    answer = web_ui.post("images/generations?api-version=1", json=body | SEED).json()
    image = opened(answer["data"][0]["b64_json"])
    assert (image.size, answer["size"]) == ((512, 512), "512x512")
    assert shows(image.reduce(8), "red", "circle", "white")
    assert answer["adjustments"] == [
        "model: builtin answered in place of dall-e-2",
        "size: generated at 64x64, then scaled to 512x512",
    ]


def test_open_webui_edits_without_a_model_and_fetches_a_url(web_ui, circle):
    form = {"model": "", "prompt": "Change the background to black.", "response_format": "url", "seed": "3"}
    (one,) = web_ui.post("images/edits", data=form, files={"image[]": ("a.png", circle)}).json()["data"]
    url = httpx.URL(one["url"])
    assert url.netloc.decode() == web_ui.headers["Host"]
    path = url.path.removeprefix("/v1/")  # that name means this server
    fetched = web_ui.get(path)
    assert fetched.headers["content-type"] == web_ui.head(path).headers["content-type"] == "image/png"
    assert shows(Image.open(io.BytesIO(fetched.content)), "red", "circle", "black")
    gone = web_ui.get(path.replace(".png", "x.png"))
    assert (gone.status_code, "60 minutes" in gone.json()["error"]["message"]) == (404, True)


def test_open_webui_chats_with_tools_a_system_message_and_a_history(web_ui, circle):
    files = '<attached_files>\n<file type="file" url="5f1c" name="a.png"/>\n</attached_files>\n\n'
    texts = [{"type": "text", "text": text} for text in (files, "What colour is the circle?")]
    messages = [
        {"role": "system", "content": "You are a helpful assistant."},
        {"role": "user", "content": "What time is it?"},
        {"role": "assistant", "content": None, "tool_calls": [{"id": "1", **TOOLS[0]}]},
        {"role": "tool", "tool_call_id": "1", "content": "12:00"},
        {"role": "assistant", "content": "Noon."},
        {"role": "user", "content": [*texts, *about(circle)[0]["content"]]},
    ]

    def ask(**more):
        body = {"model": "builtin", "stream": True, "messages": messages, "tools": TOOLS, **SEED, **more}
        lines = web_ui.post("chat/completions", json=body).text.split("\n\n")
        chunks = [json.loads(line.removeprefix("data: ")) for line in lines[:-2]]
        return "".join(one["choices"][0]["delta"].get("content", "") for one in chunks), chunks[0]

    text, first = ask()
    assert text == "Red."
    assert adjusted(first["adjustments"]) == ["tools", *4 * ["messages"]]
    assert ask(verbatim=True, max_tokens=8)[0] != "Red."


@pytest.mark.integration
def test_litellm_uses_the_official_client_and_a_form_of_its_own(client, circle):
    answer = client.images.generate(
        model="dall-e-3", prompt=PROMPT, size="1792x1024", quality="hd", user="u", extra_body=SEED
    )
    assert adjusted(answer.adjustments) == ["model", "quality", "user", "size"]
    wide = opened(answer.data[0].b64_json)
    assert wide.size == (1792, 1024)
    assert shows(wide.reduce(16).crop((24, 0, 88, 64)), "red", "circle", "white"), "nothing is cut off"
    files = [("image[]", ("image.png", circle, "image/png"))]
    form = {"model": "gpt-image-1", "prompt": "Make it blue.", "n": "1", "background": "auto"}
    edited = httpx.post(
        f"{client.base_url}images/edits", data=form, files=files, timeout=DEADLINE_SECONDS
    ).json()
    assert adjusted(edited["adjustments"]) == ["model"]
    question = [{"type": "text", "text": "What's in this image?"}, *about(circle)[0]["content"]]
    neutral = {"frequency_penalty": 0, "presence_penalty": 0.0, "tool_choice": "auto", "stop": None}
    said = client.chat.completions.create(
        model="gpt-4o", messages=[{"role": "user", "content": question}], temperature=0, **neutral
    )
    assert "red circle" in said.choices[0].message.content


@pytest.mark.parametrize(
    ("body", "sent"),
    [(Drawing, ImageGenerateParams), (Editing, ImageEditParams), (Chat, CompletionCreateParams)],
)
def test_no_parameter_of_the_official_client_passes_in_silence(body, sent):
    names = {name for kind in typing.get_args(sent) for name in kind.__annotations__}
    assert len(names) > 12
    for name in names - set(body.model_fields):
        required = {"messages": about(b"")} if body is Chat else {"prompt": "a"}
        try:
            said = adjusted(body.model_validate(required | {name: "something"}).adjustments())
        except nextscale.UserError as error:
            said = [error.where]
        assert said == [name]


def test_what_release_0_1_1_ignored_is_still_answered_and_now_named(client, circle):
    sent = {"frequency_penalty": 0.5, "max_tokenz": 3}
    reply = client.chat.completions.create(model="builtin", messages=about(circle), extra_body=sent)
    assert sorted(adjusted(reply.adjustments)) == sorted(sent)
    assert any("did you mean max_tokens?" in line for line in reply.adjustments)


def test_what_cannot_be_applied_is_refused(client, circle):
    draw, edit, chat = client.images.generate, client.images.edit, client.chat.completions.create
    for call, options, words in [
        (draw, {"background": "transparent"}, "background: 'transparent' is not supported"),
        (draw, {"output_compression": 50}, "PNG is lossless"),
        (draw, {"negative_prompt": "a star", "guidance_scale": 1}, "no effect without guidance"),
        (draw, {"guidance": 2, "guidance_scale": 3}, "only one of them"),
        (edit, {"background": "transparent"}, "background"),
        (chat, {"tools": TOOLS, "tool_choice": "required"}, "tool_choice"),
        (chat, {"audio": {"voice": "alloy"}}, "audio"),
        (chat, {"logprobs": True}, "logprobs"),
        (chat, {"negative_prompt": "a"}, "applies only to images"),
    ]:
        usual = {
            draw: {"prompt": "a"},
            edit: {"prompt": "a", "image": circle},
            chat: {"messages": about(circle)},
        }
        with pytest.raises(openai.BadRequestError, match=words):
            call(model="builtin", **usual[call], extra_body=options)


@pytest.mark.parametrize(
    "options", [{"negative_prompt": "a large circle"}, {"guidance_scale": 5}, {"top_k": 1}, {"top_p": 0.1}]
)
def test_sampling_options_give_what_they_give_in_python(client, circle, model, options):
    served = opened(client.images.generate(prompt=PROMPT, extra_body=SEED | options).data[0].b64_json)
    own = {name.removesuffix("_scale"): value for name, value in options.items()}
    (expected,) = model.generate(PROMPT, **SEED, **own)
    assert served.tobytes() == expected.tobytes() != Image.open(io.BytesIO(circle)).tobytes()


@pytest.mark.integration
def test_a_chat_applies_its_sampling_options_to_what_it_generates(client, circle):
    def answers(**options):
        ask = {"model": "builtin", "n": 3, "max_tokens": 6, "temperature": 2, **SEED, **options}
        return len({one.message.model_dump_json() for one in client.chat.completions.create(**ask).choices})

    assert answers(messages=about(circle), extra_body={"top_k": 1}) == 1 < answers(messages=about(circle))
    star = [{"role": "user", "content": "a star"}]
    drawn = client.chat.completions.create(
        model="builtin", messages=star, modalities=["image"], temperature=0
    )
    made_by = json.loads(opened(drawn.choices[0].message.images[0]["image_url"]["url"]).info["nextscale"])
    assert made_by["sampling"]["temperature"] == 0
    long = client.chat.completions.create(model="builtin", messages=about(circle), max_tokens=10**6)
    assert adjusted(long.adjustments) == ["max_tokens"]


def test_compression_decides_the_size_of_a_file(client):
    ask = {"prompt": PROMPT, "output_format": "jpeg", "extra_body": SEED}
    small, large = (client.images.generate(**ask, output_compression=n).data[0].b64_json for n in (0, 100))
    assert 2 * len(small) < len(large)


@pytest.mark.integration
def test_a_mask_keeps_every_pixel_outside(client, circle):
    image = Image.open(io.BytesIO(circle)).resize((100, 100))
    erased, painted = Image.new("RGBA", image.size, "white"), Image.new("L", image.size)
    erased.paste((0, 0, 0, 0), (0, 0, 40, 40))
    painted.paste(255, (0, 0, 40, 40))
    ask = {"prompt": "Add a blue star at the top left.", "image": png(image), "extra_body": SEED}
    first, second = (pixels(client.images.edit(**ask, mask=png(mask))) for mask in (erased, painted))
    assert (first == second).all()
    changed = (first != np.asarray(image)).any(-1)
    assert changed[:40, :40].sum() == changed.sum() > 100
    for mask, words in [
        (painted.resize((100, 50)), "a different shape"),
        (Image.new("L", (9, 9)), "selects nothing"),
    ]:
        with pytest.raises(openai.BadRequestError, match=words):
            client.images.edit(**ask, mask=png(mask))


@pytest.mark.integration
def test_masks_and_negative_prompts_share_a_batch_and_give_what_python_gives(engine, circle, monkeypatch):
    image, mask = Image.open(io.BytesIO(circle)), Image.new("1", (64, 64))
    mask.paste(1, (0, 0, 24, 24))
    orders = [
        {"turns": [[PROMPT]]},
        {"turns": [[PROMPT]], "negative_prompt": "a large circle"},
        {"turns": [[image, "a blue star"]], "mask": mask, "prompt_kind": "region"},
    ]
    batches, generate = [], serving.generate
    monkeypatch.setattr(serving, "generate", lambda *a, **k: (batches.append(len(a[1])), generate(*a, **k)))

    async def picture(models, more):
        _, events = await Order(model=None, mode="picture", samples=1, **SEED, **more).place(models)
        return (await anext(events)).image

    async def all_three():
        models = Together(engine, 3)
        return await asyncio.gather(*(picture(models, more) for more in orders))

    model = nextscale.load("builtin")
    alone = [
        *model.generate(PROMPT, **SEED),
        *model.generate(PROMPT, negative_prompt="a large circle", **SEED),
        *model.edit(image, "a blue star", mask=mask, prompt_kind="region", **SEED),
    ]
    assert np.abs(np.array(asyncio.run(all_three()), int) - np.array(alone)).max() <= 1
    assert batches == [3]


@pytest.mark.integration
def test_an_edit_keeps_its_frame_and_a_stream_ends_with_a_url(client, circle):
    wide = png(Image.open(io.BytesIO(circle)).resize((200, 100)))
    early, last = client.images.edit(
        prompt="Make it blue.", image=wide, stream=True, partial_images=1, response_format="url"
    )
    assert early.size == last.size == "64x32"
    assert httpx.get(last.url, timeout=DEADLINE_SECONDS).content == base64.b64decode(last.b64_json)
    same = client.images.edit(prompt="Make it blue.", image=wide, size="200x100")
    assert same.adjustments == ["size: generated at 64x32, then scaled to 200x100"]


def test_the_oldest_images_make_room_and_all_expire(monkeypatch):
    async def kept():
        store = image_store.MemoryStore()
        names = [await store.put(bytes(4), "png") for _ in range(3)]
        return [await store.get(name) is not None for name in names]

    monkeypatch.setattr(image_store, "MAX_BYTES", 10)
    assert asyncio.run(kept()) == [False, True, True]
    monkeypatch.setattr(image_store, "SECONDS", 0)
    assert asyncio.run(kept()) == [False] * 3


def test_a_body_in_the_wrong_encoding_is_refused_for_that_reason(web_ui, circle):
    as_json = web_ui.post("images/edits", json={"prompt": "Make it blue."})
    assert "multipart/form-data" in as_json.json()["error"]["message"]
    for path in ("images/generations", "chat/completions"):
        as_form = web_ui.post(path, data={"prompt": "a kite"}, files={"image": ("a.png", circle)})
        assert (as_form.status_code, "must be JSON" in as_form.json()["error"]["message"]) == (400, True)
