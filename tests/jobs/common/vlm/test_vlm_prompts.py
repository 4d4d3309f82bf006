"""The prompts, and what fills them."""

from typing import get_args

import pytest
from common.vlm.questions import GOOD, ask_one, question, script
from common.vlm.server import VlmServer

from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.answers import (
    Answer,
    Caption,
    Contents,
    EditTask,
    EditVerdict,
    Instruction,
    PictureScore,
    QuestionAnswer,
    SubjectKind,
    SubjectVerdict,
    Thought,
    Transition,
)
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.prompts import fill_prompt, prompt_names
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.curate.edit.settings import EditTask as Task

ANSWERS: dict[str, tuple[type[Answer], set[str]]] = {
    "canvas_contents": (Contents, set()),
    "canvas_instruction": (Instruction, {"goal"}),
    "caption": (Caption, {"caption"}),
    "edit_judge": (EditVerdict, {"instruction"}),
    "edit_task": (EditTask, {"instruction"}),
    "knowledge_question": (QuestionAnswer, {"caption"}),
    "ocr_question": (QuestionAnswer, {"caption"}),
    "picture_score": (PictureScore, {"prompt"}),
    "rewrite_caption": (Caption, {"caption"}),
    "subject_match": (SubjectVerdict, set()),
    "thinking": (Thought, {"caption"}),
    "sight_test": (Caption, set()),
    "transition": (Transition, {"seconds"}),
}


def test_every_prompt_has_an_answer() -> None:
    assert prompt_names() == sorted(ANSWERS)


@pytest.mark.parametrize("name", ANSWERS)
def test_a_prompt_takes_its_values_and_asks_for_its_form_without_an_example(name: str) -> None:
    answer, placeholders = ANSWERS[name]
    values = {placeholder: f"value of {placeholder}" for placeholder in placeholders}
    request = prepare(Question("k", name, answer, values=values), Asked(model="m"))
    assert all(value in request.text for value in values.values())
    assert "{" not in request.text
    assert bool(request.schema) == (answer in (Contents, EditVerdict, EditTask, PictureScore, SubjectVerdict))
    if len(answer.model_fields) > 1:
        places = [request.text.lower().rindex(f'"{field}') for field in answer.model_fields]
        assert places == sorted(places)
    short = prepare(request.question, Asked(model="m", short_prompts=True))
    # The sight test has one wording, so that its cached answers can be removed whatever the settings are.
    assert (short.name == request.name) == (name == "sight_test")
    for placeholder in placeholders:
        with pytest.raises(UserError, match=f"prompt {name}.md: no value for {{{placeholder}}}"):
            fill_prompt(name, {}, {})


@pytest.mark.parametrize(
    ("name", "words"), [("edit_task", get_args(Task)), ("subject_match", get_args(SubjectKind))]
)
def test_a_prompt_explains_every_word_to_choose_from(name: str, words: tuple[str, ...]) -> None:
    text = fill_prompt(name, {"instruction": "x"}, {})
    assert [word for word in words if f"- {word}: " not in text] == []


def test_a_value_is_text_whatever_is_in_it() -> None:
    text = "{caption} {instruction} {} {0} \\1 $HOME"
    assert text in fill_prompt("caption", {"caption": text}, {})


def test_an_unknown_prompt_is_one_clear_line() -> None:
    with pytest.raises(UserError, match=r"no prompt '\.\./secrets'. Prompts are .*caption, edit_judge"):
        fill_prompt("../secrets", {}, {})


def test_a_recipe_may_ask_in_its_own_words() -> None:
    with VlmServer(script(GOOD)) as server:
        settings = server.settings(prompts={"caption": "Nenne das Bild: {caption}"})
        ask_one(open_vlm(settings, None), question(3))
    assert server.seen[0].text == "Nenne das Bild: hint 3"


def test_a_recipe_cannot_ask_for_values_that_are_not_there() -> None:
    with VlmServer(script(GOOD)) as server:
        vlm = open_vlm(server.settings(prompts={"caption": "{title}: {caption}"}), None)
        with pytest.raises(UserError, match=r"vlm.prompts.caption: no value for {title}.*caption"):
            ask_one(vlm)
    assert not server.seen


def test_a_recipe_cannot_replace_a_prompt_that_nobody_asks() -> None:
    with VlmServer(script(GOOD)) as server:
        settings = server.settings(prompts={"captoin": "What is it?"})
        with pytest.raises(UserError, match=r"vlm.prompts.captoin: no stage uses this prompt"):
            open_vlm(settings, None)
