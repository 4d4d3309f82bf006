"""Measure how often the server answers correctly when chats arrive in the forms that clients send.

    python -m bench.quality.chat_forms [--model builtin] [--scenes 32]

Each chat is answered twice: verbatim, and converted to the form that the model was trained on. Every scene
has one shape. A description is correct if it makes at least one claim and all its claims are true.
"""

from __future__ import annotations

import argparse
import base64
import itertools
from collections.abc import Iterator
from typing import Any

from fastapi.testclient import TestClient

import nextscale
from bench.harness import write_result
from bench.quality.scenes import SIZE, claims
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.order import Order
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.world import Scene, sample_scene

SEED = 4_000_000
"""The seed of the test scenes. No recipe trains on scenes with this seed."""

Message = dict[str, Any]


class OneByOne:
    """A backend for the server's API that runs each request immediately in this process, without batching."""

    def __init__(self, model: str) -> None:
        self._engine = Engine(nextscale.load(model).trained, 1)

    def names(self) -> list[str]:
        """Return a list with the name of the only model that is served."""
        return [self._engine.trained.name]

    async def write(self, order: Order) -> None:
        """Generate the response to one request, blocking until it is complete."""
        self._engine.write([order])


def chats(scene: Scene, other: Scene) -> Iterator[tuple[str, list[Message]]]:
    """Yield the name and messages of each chat form that asks about `scene`.

    A name starts with the expected kind of answer, `description` or `colour`. The multi-turn form shows
    `other` in its first turn.
    """
    question = f"What colour is the {scene.shapes[0].kind}?"
    system = {"role": "system", "content": "You are a helpful assistant."}
    answer = {"role": "assistant", "content": f"a {other.shapes[0].color} {other.shapes[0].kind}"}
    yield "description: the image alone", [user(scene)]
    yield "description: after a system message", [system, user(scene)]
    yield "description: 'Describe this image.' first", [user("Describe this image.", scene)]
    yield "description: of the second image of a chat", [user(other), answer, user(scene)]
    yield "colour: image, then question", [user(scene, question)]
    yield "colour: question, then image", [user(question, scene)]


def user(*parts: str | Scene) -> Message:
    """Build a user message in OpenAI's chat format from texts and scenes, with the scenes as PNG images."""

    def content(part: str | Scene) -> Message:
        if isinstance(part, str):
            return {"type": "text", "text": part}
        data = base64.b64encode(png_bytes(draw(part, SIZE))).decode()
        return {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{data}"}}

    return {"role": "user", "content": list(map(content, parts))}


def is_right(form: str, answer: str, scene: Scene) -> bool:
    """Return whether an answer is the kind that the chat form asks for, and is true of the scene."""
    if form.startswith("colour"):
        return answer.lower().strip(" .") == scene.shapes[0].color
    verdicts = list(claims(answer.lower(), scene))
    return bool(verdicts) and all(verdicts)


def main() -> None:
    """Send every chat form for every scene, count the correct answers, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default="builtin")
    parser.add_argument("--scenes", type=int, default=32)
    arguments = parser.parse_args()
    singles = (one for n in itertools.count() if len((one := sample_scene(SEED, n)).shapes) == 1)
    scenes = list(itertools.islice(singles, arguments.scenes))
    right: dict[str, dict[str, list[bool]]] = {}
    with TestClient(create_api(OneByOne(arguments.model))) as client:
        for number, scene in enumerate(scenes):
            for (form, messages), how in itertools.product(
                chats(scene, scenes[number - 1]), ("verbatim", "as_trained")
            ):
                body = {"messages": messages, "seed": number, "max_tokens": 24, "verbatim": how == "verbatim"}
                (choice,) = client.post("/chat/completions", json=body).json()["choices"]
                verdict = is_right(form, choice["message"]["content"], scene)
                right.setdefault(form, {}).setdefault(how, []).append(verdict)
    figures: dict[str, Any] = {"model": arguments.model, "scenes": len(scenes)}
    for name, first in (("right", len(scenes)), ("right_of_first_8", 8)):
        figures[name] = {
            form: {how: sum(found[:first]) for how, found in ways.items()} for form, ways in right.items()
        }
    for form, ways in figures["right"].items():
        print(f"{form:48}", *(f"{how} {number:3}" for how, number in ways.items()))
    write_result("chat-forms", figures, ["torch"])


if __name__ == "__main__":
    main()
