"""Prompts to learn from, as people write them."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import pytest
from tests.jobs.support import LEVEL

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.reinforce.prompts import Prompt, open_picture, read_prompts
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings
from nextscale.jobs.sample_data.scenes.prompts import evaluated_prompts
from nextscale.jobs.sample_data.scenes.verify import verify


def read(prompts: Any, **more: Any) -> list[Prompt]:
    section = Reinforcement(level="tiny", steps=1, learning_rate=1, prompts=prompts)
    return read_prompts(
        ReinforceSettings(reinforcement=section, level=LEVEL, model=Model(preset="tiny"), **more), 0
    )


def test_the_prompts_of_the_evaluation_are_not_learnt_from() -> None:
    evaluated = {prompt.text for prompt in evaluated_prompts(0, 300)}
    assert evaluated.isdisjoint(prompt.text for prompt in read(300, evaluated=300))
    assert not evaluated.isdisjoint(prompt.text for prompt in read(300))


def test_an_edit_is_not_done_by_copying_its_picture() -> None:
    assert not any(verify(open_picture(one.images[0]), one.truth).passed for one in read({"edits": 8}))


def test_empty_cells_are_absent_and_a_single_image_is_a_condition(tmp_path: Path) -> None:
    (tmp_path / "prompts.jsonl").write_text('{"prompt": "a", "exclude": null, "n": NaN, "image": "a.png"}')
    (found,) = read({"path": str(tmp_path)})
    assert (found.images, found.truth, found.metadata["n"]) == ((tmp_path / "a.png",), None, None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_text_file_has_one_per_line(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "P.TXT").write_bytes("a café\r\n\r\n {a dog} \r\n".encode(encoding))
    assert read({"path": str(tmp_path / "P.TXT")}) == [Prompt("a café"), Prompt("{a dog}")]


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("a cat", ":2: Expecting value"),
        ('{"text": "a"}', ":2: prompt: Field required"),
        ('{"prompt": "a", "images": ["../a.png"]}', ":2: '../a.png' is outside"),
        ('{"prompt": "a", "example": "/etc/passwd"}', ":2: '/etc/passwd' is outside"),
        ('{"prompt": "a", "include": [{"position": ["above", 4]}]}', ":2: position refers to clause 4"),
        ('{"prompt": "a", "include": "[{class"}', ":2: include: the text .* is not a list in JSON"),
        ('{"prompt": "a", "include": "[{1, 2}]"}', ":2: include: the text has a value that JSON cannot"),
        ('{"prompt": "a", "images": "[\\"../a.png\\"]"}', ":2: '../a.png' is outside"),
        ("", ": there are no prompts"),
    ],
)
def test_a_wrong_line_is_named(tmp_path: Path, line: str, problem: str) -> None:
    (tmp_path / "prompts.jsonl").write_text(f"\n{line}\n")
    with pytest.raises(UserError, match=f"prompts.jsonl{problem}"):
        read({"path": str(tmp_path)})


@pytest.mark.parametrize("as_text", [json.dumps, repr, lambda clauses: json.dumps(clauses[0])])
def test_clauses_in_a_table_are_read_like_lists(tmp_path: Path, as_text: Any) -> None:
    clauses = {"include": [{"class": "circle", "count": 2}], "exclude": [{"class": "circle", "count": 3}]}
    (tmp_path / "p.jsonl").write_text(json.dumps({"prompt": "two circles", "note": "[1]"} | clauses))
    with (tmp_path / "p.csv").open("w", newline="") as file:
        rows = [("prompt", "note", *clauses), ("two circles", "[1]", *map(as_text, clauses.values()))]
        csv.writer(file).writerows(rows)
    (found,) = read({"path": str(tmp_path / "p.csv")})
    assert found.truth is not None
    assert [found] == read({"path": str(tmp_path / "p.jsonl")})
