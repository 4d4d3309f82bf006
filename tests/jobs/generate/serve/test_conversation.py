"""The form in which a model reads the messages of a chat."""

import pytest
from PIL import Image

from nextscale.jobs.curate.understanding.tasks import DESCRIBE
from nextscale.jobs.generate.serve.conversation import DecodedMessage, to_training_format

A, B = Image.new("L", (1, 1)), Image.new("L", (2, 2))


def read(*messages, converses=False, describes=True):
    return to_training_format(
        [DecodedMessage(role, parts) for role, *parts in messages], converses, describes
    )


@pytest.mark.parametrize("question", [[A], [A, "How many?"], ["a cat"], ["Is", A, "like", B]])
def test_what_has_the_form_stays_as_it_is(question):
    assert read(("user", *question)) == ([question], [])


def test_a_model_of_single_turns_reads_the_last_question_and_the_latest_image():
    history = [("system", "Be brief."), ("user", A), ("assistant", "Here:", B), ("user", "Why?")]
    assert read(*history)[0] == [[B, "Why?"]]
    assert read(*history, ("user", A))[0] == [[A, "Why?"]]
    assert read(*history[:-1], ("developer", "Count."))[0] == [[B, "Count."]]
    assert read(("system", "a cat"))[0] == [["a cat"]]


def test_a_chat_model_keeps_instructions_and_history():
    turns, notes = read(
        ("system", "Be brief."),
        ("user", "What?", A),
        ("assistant", "A cat."),
        ("user", "Why?"),
        converses=True,
    )
    assert turns == [["Be brief.", A, "What?"], ["A cat."], ["Why?"]]
    assert notes == ["messages: images were moved before their question, as in training"]


@pytest.mark.parametrize(
    "text", [*DESCRIBE, "describe", "What’s this?", "Can you describe the photo, please?"]
)
def test_a_plain_request_for_a_description_becomes_the_image_alone(text):
    assert read(("user", text, A))[0] == [[A]]
    assert read(("user", text, A), describes=False)[0] == [[A, text]]


@pytest.mark.parametrize(
    "text", ["Describe the left shape.", "What is the colour?", "Describe it in French."]
)
def test_other_questions_are_kept(text):
    assert read(("user", text, A))[0] == [[A, text]]
