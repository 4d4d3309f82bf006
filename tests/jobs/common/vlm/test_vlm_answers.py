"""Which texts of a model count as answers, what servers differ in, and when the asking stops."""

import json
import re
from contextlib import nullcontext

import pytest
from common.vlm.questions import ask_one, number_of, picture, question, script
from common.vlm.server import Body, Message, Status, VlmServer

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.vlm.answers import (
    Caption,
    EditTask,
    EditVerdict,
    QuestionAnswer,
    SubjectVerdict,
    Transition,
)
from nextscale.jobs.common.vlm.cache import store_answer
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question, Reply
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.common.vlm.transcript import Transcript

VALUES = {"caption": "a cat that sits on a mat", "instruction": "Remove the cat", "seconds": "2"}
CAPTION = Question("k", "caption", Caption, values=VALUES)
CHANGE = Question("k", "transition", Transition, values=VALUES)
OCR = Question("k", "ocr_question", QuestionAnswer, values=VALUES)
TASK = Question("k", "edit_task", EditTask, values=VALUES)
VERDICT = Question("k", "edit_judge", EditVerdict, values=VALUES)
SUBJECT = Question("k", "subject_match", SubjectVerdict)
GOOD = {"reason": "The cat is gone.", "score": 9, "follows": True}


@pytest.mark.parametrize(
    ("asked", "text", "values"),
    [
        (CAPTION, "A cat.\n\nIt sits.", ["A cat. It sits."]),
        (CAPTION, 'Sure! Here is a description of the image:\n\n"A cat."', ["A cat."]),
        (CAPTION, "**Caption:** A cat.", ["A cat."]),
        (CAPTION, "Let me see.</think>\n<answer>A cat.</answer>", ["A cat."]),
        (CAPTION, '"Stop" is written above {x} and "Go"', ['"Stop" is written above {x} and "Go"']),
        (CAPTION, "a cat that sits on a mat", ["a cat that sits on a mat"]),
        (CAPTION, "一只猫", ["一只猫"]),
        (CHANGE, "Hardly anything changes.", ["Hardly anything changes."]),
        (OCR, "**Question:** What does it say?\n**Answer:** Photo", ["What does it say?", "Photo"]),
        (OCR, "Question: Is there readable text in the picture? Answer: No.", [None, "No."]),
        (TASK, "Remove.", ["remove"]),
        (VERDICT, "Reason: It is gone.\nScore: 9/10\nFollows: Yes", ["It is gone.", 9, True]),
        (VERDICT, f"The set {{a}} is gone: {json.dumps(GOOD)} {{", GOOD.values()),
        (SUBJECT, "Shared: no\nKind: none\nSubject:", [False, "none", ""]),
    ],
)
def test_an_answer_is_found_in_any_form(asked, text, values):
    found = prepare(asked, Asked(model="m")).parse(text).model_dump().values()
    assert all(wanted in (one, None) for one, wanted in zip(found, values, strict=True))


@pytest.mark.parametrize(
    ("asked", "text", "why"),
    [
        (CAPTION, "The description.", "echo"),
        (CAPTION, "<your caption here>", "echo"),
        (CAPTION, "Describe this picture for someone who is to paint it.", "echo"),
        (CAPTION, "<<< a cat >>>", "echo"),
        (CAPTION, "a cat and " * 20, "again and again"),
        (CAPTION, '{"caption": "I am unable to view images."}', "refusal"),
        (CHANGE, '{"text": "what happens"}', "echo"),
        (OCR, "Question: the question\nAnswer: the answer", "echo"),
        (OCR, "It says stop.", "form"),
        (TASK, "add or remove", "form"),
        (VERDICT, json.dumps(GOOD | {"reason": "one sentence"}), "echo"),
        (VERDICT, json.dumps(GOOD | {"score": 0}), "contradiction"),
        (VERDICT, json.dumps(GOOD | {"follows": False}), "contradiction"),
        (VERDICT, "Reason: Fine.\nScore: 0 to 10\nFollows: true or false", "form"),
        (SUBJECT, '{"shared": true, "kind": "none", "subject": "a cat"}', "contradiction"),
        (SUBJECT, '{"shared": true, "kind": "animal", "subject": "a brown dog with a red collar"}', "echo"),
    ],
)
def test_what_is_no_answer_has_a_reason(asked, text, why):
    request = prepare(asked, Asked(model="m"))
    assert request.parse(text) is None
    assert why in request.explain(text)[1]


def test_a_recipes_prompt_that_asks_for_json_keeps_its_schema_and_its_example_is_an_echo():
    request = prepare(CAPTION, Asked(model="m", prompts={"caption": 'JSON: {"caption": "ein Satz"}'}))
    assert request.schema["required"] == ["caption"]
    assert request.parse('{"caption": "Ein Satz."}') is None


@pytest.mark.parametrize(("stored", "requests"), [("a cat", 0), ("the description", 1)])
def test_of_the_answers_of_earlier_releases_only_echoes_are_asked_again(tmp_path, stored, requests):
    with VlmServer(script("a cat")) as server:
        name = prepare(CAPTION, server.settings()).name
        store_answer(str(tmp_path), name, Reply("k", Caption(caption=stored), None))
        assert ask_one(open_vlm(server.settings(), str(tmp_path)), CAPTION).answer.caption == "a cat"
    assert server.requests == requests


def test_parameters_that_a_server_rejects_are_left_out_from_then_on():
    def answer(seen):
        if "max_tokens" in seen.body:
            return Status(400, "Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens' instead.")
        if seen.body.get("temperature", 1) != 1:
            return Status(400, "Unsupported value: 'temperature'. Only the default (1) is supported.")
        return Status(422, "unknown field") if "response_format" in seen.body else next(said)

    said = iter(["Hm.", GOOD, GOOD])
    with VlmServer(answer) as server:
        vlm = open_vlm(server.settings(), None)
        assert [ask_one(vlm, VERDICT).attempts for _ in range(2)] == [2, 1]
    assert server.requests == 3 + 3
    assert server.seen[-1].body["max_completion_tokens"] == 512


def test_a_bad_question_does_not_cost_the_others_their_schema():
    with VlmServer(script(Status(400, "bad image"), Status(400, "bad image"), GOOD)) as server:
        vlm = open_vlm(server.settings(), None)
        first, second = (ask_one(vlm, VERDICT) for _ in range(2))
    assert (first.problem, second.problem, server.seen[-1].answer) == ("no_answer", None, "EditVerdict")
    assert "bad image" in first.detail


def test_extra_body_is_sent_and_is_part_of_the_question(tmp_path):
    extra = {"chat_template_kwargs": {"enable_thinking": False}, "temperature": None}
    with VlmServer(script("a cat")) as server:
        for settings in (server.settings(), server.settings(extra_body=extra)):
            assert not ask_one(open_vlm(settings, str(tmp_path))).cached
        with pytest.raises(ValueError, match="cannot set stream"):
            server.settings(extra_body={"stream": True})
    assert server.seen[1].body["chat_template_kwargs"] == {"enable_thinking": False}
    assert "temperature" not in server.seen[1].body


def test_thoughts_are_no_answer_unless_a_schema_left_no_room_to_end_them():
    parts = [{"type": "thinking", "thinking": []}, {"type": "text", "text": "A cat."}]
    in_parts = Body(json.dumps({"choices": [{"message": {"content": parts}}]}).encode())
    said = script(Message(reasoning=json.dumps(GOOD)), Message(reasoning="A cat?"), in_parts)
    with VlmServer(said) as server:
        vlm = open_vlm(server.settings(), None)
        assert ask_one(vlm, VERDICT).answer == EditVerdict(**GOOD)
        assert ask_one(vlm).raw == ("<think>A cat?</think>", "A cat.")


def different(count):
    return (question(number, picture(width=8 + number)) for number in range(count))


@pytest.mark.parametrize(
    ("answer", "asked", "error"),
    [
        (Message("", finish_reason="length", reasoning="Let me"), 8, "thinking.*Raise vlm.max_tokens"),
        ("the description", 8, "echo of the prompt.*'the description'.*vlm.model"),
        ("I cannot see images.", 16, "16 questions were refused"),
        ("A nice image.", 16, "16 different images in a row.*A nice image.*vlm.max_identical"),
    ],
)
def test_useless_answers_stop_the_asking_early_and_are_kept(tmp_path, answer, asked, error):
    transcript = Transcript(Output(str(tmp_path)), "unit")
    with VlmServer(script(answer)) as server:
        settings = server.settings(concurrency=1, attempts=4 if isinstance(answer, Message) else 1)
        with pytest.raises(UserError, match=error) as caught:
            transcript.ask(open_vlm(settings, None), settings, different(500))
    assert server.requests <= asked + 2
    assert f"after {110 * asked:,} tokens" in str(caught.value)
    rows = read_table(re.search(r"\S+\.parquet", str(caught.value))[0]).to_pylist()
    assert [len(row["raw"]) for row in rows] == [1] * asked


@pytest.mark.parametrize("ever_differs", [True, False])
def test_a_judge_that_has_told_edits_apart_may_repeat_itself(ever_differs):
    edits = [
        Question(
            str(n), "edit_judge", EditVerdict, (picture(),) * 2, VALUES | {"instruction": f"Add {n} cats"}
        )
        for n in range(20)
    ]

    def answer(seen):
        is_bad = ever_differs and "Add 1 cats" in seen.text
        return {"reason": "It was done.", "score": 0 if is_bad else 10, "follows": not is_bad}

    with (
        VlmServer(answer) as server,
        nullcontext() if ever_differs else pytest.raises(UserError, match="in a row"),
    ):
        assert all(reply.answer for reply in open_vlm(server.settings(), None).ask(edits))


def test_the_pairs_of_an_album_may_all_show_the_same_subject():
    pairs = [(picture(), picture(width=9 + n)) for n in range(20)]
    asked = [Question(str(n), "subject_match", SubjectVerdict, pair, VALUES) for n, pair in enumerate(pairs)]
    with VlmServer(script({"shared": True, "kind": "animal", "subject": "a brown dog"})) as server:
        assert all(reply.answer.shared for reply in open_vlm(server.settings(), None).ask(asked))


@pytest.mark.integration
def test_a_few_faults_and_the_same_choice_stop_nothing():
    tasks = [Question(str(n), "edit_task", EditTask, (picture(width=8 + n),), VALUES) for n in range(17)]

    def answer(seen):
        return "add" if seen.answer else f"Cat {number_of(seen)}." if number_of(seen) % 5 else "..."

    with VlmServer(answer) as server:
        replies = list(open_vlm(server.settings(attempts=1), None).ask([*different(40), *tasks]))
    assert sum(reply.problem == "malformed" for reply in replies) == 8
