"""Test that a model receives and looks at images, before it captions a drop.

A server that drops images, or a model without vision, still writes plausible captions. The test asks for the
colours of a few plain images, which the smallest models get right.
"""

from __future__ import annotations

import re

from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.text_checks import check_text
from nextscale.jobs.common.vlm.answer_monitor import excerpt
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.cache import remove_answer
from nextscale.jobs.common.vlm.question import Question, Reply, Vlm
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.model.images.encoding import encode_image

_COLOURS = {"red": (220, 0, 0), "green": (0, 160, 0), "blue": (0, 0, 230), "yellow": (255, 235, 0)}
_COLOUR_NAME = re.compile(rf"\b(?:{'|'.join(_COLOURS)}|white|black|gr[ae]y|brown|orange|purple|pink)\b")
_SIDE = 224
_MIN_REPLIES = 3


def require_sight(vlm: Vlm, settings: Asked, cache: str | None) -> None:
    """Stop if a model's answers do not depend on the images that it is sent.

    The answers are cached like any other. Requests that time out or get malformed answers prove nothing, and
    are left for the captioning itself to report.

    Raises:
        UserError: the model does not see images, or `vlm.ask` raises the error.
    """
    images = {name: Image.new("RGB", (_SIDE, _SIDE), colour) for name, colour in _COLOURS.items()}
    questions = [
        Question(name, "sight_test", Caption, (encode_image(image, "PNG"),)) for name, image in images.items()
    ]
    answers = {one.key: _read(one) for one in vlm.ask(questions) if one.problem in (None, "refused")}
    if len(answers) < _MIN_REPLIES or _depend_on_images(answers):
        return
    # The cache does not know the server's address, so these answers would outlive the repair.
    for question in questions:
        remove_answer(cache, prepare(question, settings).name)
    said = "; ".join(f"for a {name} image, {excerpt(text)}" for name, text in list(answers.items())[:2])
    fix = (
        "Choose a model that accepts images, and check that its server passes them on. To skip this test, "
        "set vlm.test_sight=false"
    )
    raise UserError(f"{settings.model} does not seem to see images. It answered, {said}", "vlm.model", fix)


def _read(reply: Reply[Caption]) -> str:
    return reply.answer.caption if reply.answer else "".join(reply.raw[-1:])


def _depend_on_images(answers: dict[str, str]) -> bool:
    named = {name: _COLOUR_NAME.findall(text.lower()) for name, text in answers.items()}
    if any(named.values()):
        return sum(colours[:1] == [name] for name, colours in named.items()) >= len(answers) - 1
    # A model may answer in another language. Its answers must then at least differ, and be no complaints.
    texts = set(answers.values())
    is_foreign = not any(re.search(r"(?i)\b(?:the|an?|is|of|on)\b", text) for text in texts)
    return is_foreign and len(texts) == len(answers) and all(check_text(text, True).text for text in texts)
