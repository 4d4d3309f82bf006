"""Answers that a release has paid for stay where it put them. If a key changes, every user pays again.

The keys were computed by release 0.1.1, or when the prompt was added. Those of the prompts that
0.1.0 had are the same in both releases.
"""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks import suite
from nextscale.jobs.benchmarks.scorers import Query, ask_once
from nextscale.jobs.benchmarks.settings import Judge, PromptSettings
from nextscale.jobs.common.vlm import answers
from nextscale.jobs.common.vlm.cache import read_answer
from nextscale.jobs.common.vlm.prompts import prompt_names
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import InClusterVllm, OpenAiEndpoint

SERVER = {"model": "a-model", "base_url": "http://127.0.0.1/v1"}
VALUES = dict.fromkeys(("caption", "goal", "instruction", "prompt", "seconds"), "é")
KEYS = [
    ("caption", answers.Caption, "ce4402ea1070a3eb4b599981c1148750203b7bef2de3ad422cb81fc2be52a315"),
    ("rewrite_caption", answers.Caption, "e96a24429edfe23b2cd6ee034c19f2e49a7b37e9b1a3dd8962c6fa17443d8915"),
    ("edit_judge", answers.EditVerdict, "5a866642216a8722eb18be1443e773f43795cfcecf39d687b9b3e704e2ac05b3"),
    ("edit_task", answers.EditTask, "e1837a41cf26f7c11f2ebf93428f9f35193703af2ac0f32ddff80bf7dd8630d3"),
    (
        "subject_match",
        answers.SubjectVerdict,
        "041f482aa6aaa25c5d2cc37dc062b6266228b6baa5ec2636a18abe59cb234a5d",
    ),
    (
        "knowledge_question",
        answers.QuestionAnswer,
        "9557346c16a065594e69f5af2768203eb8e623228e06ae498cac784a121e0636",
    ),
    (
        "ocr_question",
        answers.QuestionAnswer,
        "dcb690d97d7d83bff7e5cb942943f80b6d63782c8384d396f56c9d6d0a8f2c7a",
    ),
    (
        "picture_score",
        answers.PictureScore,
        "eb8053297bd1482d8f3193244ff085fd6049c0d5164493ce8e1869f8b7ee53f7",
    ),
    ("sight_test", answers.Caption, "807d88b10822f8f9b31e80721ef11c0f2fb37c4f7fc42a99e185f3883ea317b8"),
    ("thinking", answers.Thought, "e5d5bd63d1ccc1752fababb064a90a47bd37df90c8ffecbe187f4e3226f8f949"),
    ("transition", answers.Transition, "858df7454b8e86721e0b8dabab520320edf5212a19068ae935d7a29413eeb50d"),
    ("canvas_contents", answers.Contents, "fff9e99b4a026c30db9a60d481868f424f45d2c6f15b9a40888d7a64b062eeaf"),
    (
        "canvas_instruction",
        answers.Instruction,
        "e51c052003d6149e0b3bfa90ac7f4f2a484bf625dfa5ddcfd11c517074bf8ef8",
    ),
]


@pytest.mark.parametrize(("prompt", "answer", "key"), KEYS, ids=[row[0] for row in KEYS])
def test_a_question_has_the_key_that_it_had(prompt, answer, key):
    question = Question("k", prompt, answer, (b"image",), VALUES)
    assert prepare(question, OpenAiEndpoint(**SERVER)).name == key
    assert prepare(question, InClusterVllm(model="a-model")).name == key
    assert prepare(replace(question, images=(b"other",)), OpenAiEndpoint(**SERVER)).name != key


def test_every_prompt_has_its_key_pinned():
    assert sorted(row[0] for row in KEYS) == sorted(prompt_names())


def store(file, values):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(values))


def test_a_stored_answer_is_found_and_a_newer_one_is_not_asked_again(tmp_path):
    prompt, answer, key = KEYS[0]
    question, file = Question("k", prompt, answer), tmp_path / f"vlm/{key[:2]}/{key}.json"
    store(file, {"answer": {"caption": "a cat"}, "prompt_tokens": 3, "completion_tokens": 2})
    assert read_answer(str(tmp_path), key, question).answer.caption == "a cat"
    store(file, {"format": 2})
    with pytest.raises(UserError, match=r"Upgrade nextscale$"):
        read_answer(str(tmp_path), key, question)


def test_a_benchmark_finds_the_answers_of_its_judge(tmp_path, monkeypatch):
    monkeypatch.delenv("OPENAI_API_KEY", raising=False)  # so a question that is not found fails unsent
    name = "52/526097d57717be6940d6df7c7261941fbb1901b6764d3cdbf43d296e95f34143.json"
    file = tmp_path / "scorers/5f1b6c9f3e98ceca" / name
    settings = PromptSettings.model_construct(repository=None)
    spec = JobSpec(asset="a", fingerprint="f", output=str(tmp_path), settings=settings)
    query = Query("k", suite.Question(text="Is it red?"), "scenes", [("unread.png", "0" * 64)])
    store(file, {"text": "yes", "problem": None})
    assert ask_once([query], Judge(**SERVER), spec, SilentReporter())[0][0].text == "yes"
    store(file, {"format": 2})
    with pytest.raises(UserError, match=r"Upgrade nextscale$"):
        ask_once([query], Judge(**SERVER), spec, SilentReporter())
