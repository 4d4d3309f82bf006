"""Every declared sampling option reaches the model through each interface, with the same bounds."""

import asyncio
import math
import re
from pathlib import Path

import pytest
import typer
from pydantic import ValidationError
from tests.shipped_recipes import ALL_FAMILIES
from typer.exceptions import TyperException

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.generate.serve.bodies import Chat, Drawing, Editing
from nextscale.model.inference.generator import of_images
from nextscale.model.inference.settings import Sampling
from nextscale.model.transformer.generation.sampling_options import DEFAULTS, OPTIONS, TYPES, SamplingOptions
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.project import load_recipe

PROMPT = "a red circle"
MESSAGES = [{"role": "user", "content": PROMPT}]


@pytest.fixture(scope="module")
def model():
    return nextscale.load("builtin")


class PreparedError(Exception):
    """Ends a command with the task that the model has prepared, before the task runs."""


@pytest.fixture
def interfaces(model, monkeypatch, tmp_path):
    """For each interface, a function that sets one option and returns the options that the sampler gets."""
    command = typer.main.get_command(app)

    def stop(task, *_):
        raise PreparedError(task)

    monkeypatch.setattr("nextscale.model.inference.task.Task.run", stop)
    monkeypatch.setattr(nextscale, "load", lambda *_, **__: model)

    def sampling_of(call):
        try:
            call()
        except PreparedError as prepared:
            return prepared.args[0].sampling

    def flag(name, value):
        arguments = ["generate", PROMPT, f"--out={tmp_path}/out.png", f"--{name.replace('_', '-')}={value}"]
        return sampling_of(lambda: command.main(arguments, standalone_mode=False))

    def request(body, content, **fields):
        def send(name, value):
            order = make_order(body.model_validate(fields | {name: value}), content)
            return model.prepare(order.turns, order.mode, **order.sampling).sampling

        return send

    def recipe(name, value):
        return of_images(
            load_recipe(ALL_FAMILIES, [f"evaluation.sampling.{name}={value}"]).evaluation.sampling
        )

    return {
        "flag": flag,
        "keyword": lambda name, value: sampling_of(lambda: model.generate(PROMPT, **{name: value})),
        "generations": request(Drawing, [PROMPT], prompt=PROMPT),
        "edits": request(Editing, [PROMPT], prompt=PROMPT),
        "chat": request(Chat, [[PROMPT]], messages=MESSAGES, modalities=["image"]),
        "recipe": recipe,
    }


def make_order(body, content):
    async def make():  # An order needs a running event loop.
        return body.order(content)

    return asyncio.run(make())


def values_at_bounds(name):
    """Return the values just inside the bounds of an option, and invalid values."""
    step = 1 if TYPES[name] is int else 0.001
    inside, outside = [], [math.nan, math.inf, *[0.5] * (TYPES[name] is int)]
    for relation, bound in OPTIONS[name].bounds.items():
        inwards = -step if relation == "le" else step
        inside += [bound + inwards] if relation == "gt" else [bound, bound + inwards]
        outside += [bound] if relation == "gt" else [bound - inwards]
    return inside, outside


def require_accepted(interfaces, name, value):
    received = {interface: getattr(send(name, value), name) for interface, send in interfaces.items()}
    assert received == dict.fromkeys(interfaces, value)


@pytest.mark.parametrize("name", OPTIONS)
def test_an_option_has_the_same_bounds_in_every_interface(interfaces, name):
    assert name in nextscale.Options.__annotations__, "run `make reference`"
    inside, outside = values_at_bounds(name)
    for value in inside:
        require_accepted(interfaces, name, value)
    for value in outside:
        for send in interfaces.values():
            with pytest.raises((UserError, ValidationError, TyperException)):
                send(name, value)


@pytest.mark.parametrize(
    ("name", "value"),
    [("top_p", 1e-6), ("top_k", -1), ("guidance", 500), ("temperature", 0), ("temperature", 500)],
)
def test_a_value_that_one_interface_of_a_release_accepted_is_accepted_by_all(interfaces, name, value):
    require_accepted(interfaces, name, value)


def test_the_extreme_values_have_their_documented_meaning(model):
    def image(**options):
        return model.generate("a circle", level="small", **{"final_temperature": 5} | options)[0].tobytes()

    greedy = image(top_k=1)
    assert image(temperature=0) == image(temperature=1e-45, final_temperature=1e-45) == greedy
    assert image(top_k=-1) == image(top_k=0) != greedy
    assert image(guidance=1e300) == image(guidance=1e15)

    def text(**options):
        return model.write("a", mode="text", n=3, max_text=4, **options).written[0]

    assert text(temperature=0) == text(text_temperature=0, seed=1) != text(temperature=50)


def test_a_chat_without_images_still_accepts_the_options_that_releases_ignored():
    chat = Chat(messages=MESSAGES, final_guidance=3, unguided_scales=0, text_temperature=0.5)
    assert chat.adjustments() == ["final_guidance: applies only to images, and was ignored"]
    assert make_order(chat, [[PROMPT]]).sampling == {"text_temperature": 0.5}
    with pytest.raises(UserError, match="guidance: applies only to images"):
        Chat(messages=MESSAGES, guidance=3).adjustments()


def test_the_recipe_has_the_declared_defaults():
    assert of_images(Sampling()) == SamplingOptions()
    assert Sampling().model_dump() == DEFAULTS


def test_the_help_of_a_flag_has_its_description_and_range():
    flags = {one.name: one.help for one in typer.main.get_command(app).commands["generate"].params}
    assert all(flags[name].startswith(option.description) for name, option in OPTIONS.items())
    assert "Range: above 0, up to 1." in flags["top_p"]


def test_the_web_ui_has_the_declared_bounds():
    page = (Path(__file__).parents[3] / "pipelines" / "pages/generate/templates/draw.html").read_text()
    inputs = {
        name: rest for name, rest in re.findall(r'<input [^>]*name="(\w+)"([^>]*)', page) if name in OPTIONS
    }
    assert inputs
    for name, attributes in inputs.items():
        limits = re.findall(r'(min|max)="(.*?)"', attributes)
        bounds = {"ge" if limit == "min" else "le": float(value) for limit, value in limits}
        assert bounds == OPTIONS[name].bounds, f"correct `min` and `max` of {name} in draw.html"
