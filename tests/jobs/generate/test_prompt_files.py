"""Files of prompts, as `generate` reads them; reinforcement has the same reader."""

import gzip
import json

import pytest

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.generate import read_prompts

PROMPTS = ["a red circle", "a café, by day", 'a 12" record']
LINES = "\n".join(PROMPTS)
RECORDS = [{"prompt": prompt, "tag": "x"} for prompt in PROMPTS]
FILES = {
    "mac.txt": LINES.replace("\n", "\r").encode(),
    "ansi.txt": LINES.replace("\n", "\r\n \r\n").encode("cp1252"),
    "packed.txt.gz": gzip.compress(LINES.encode("utf-16")),
    "lines.csv": LINES.encode(),
    "column.csv": b'prompt\na red circle\n"a caf\xe9, by day"\na 12" record',
    "parti.tsv": ("Prompt\tCategory\n" + "".join(f"{prompt}\tx\n" for prompt in PROMPTS)).encode(),
    "mac.jsonl": "\r".join(map(json.dumps, RECORDS)).encode("utf-8-sig"),
    "array.json": json.dumps(RECORDS, indent=1).encode(),
}


@pytest.mark.parametrize("name", FILES)
def test_every_form_gives_the_same_prompts(tmp_path, name):
    (tmp_path / name).write_bytes(FILES[name])
    assert read_prompts([], tmp_path / name, needed=True) == PROMPTS


def test_a_short_prompt_in_a_code_page_is_decoded(tmp_path):
    (tmp_path / "a.txt").write_bytes("a cat\rкот".encode("cp1251"))
    assert read_prompts([], tmp_path / "a.txt", needed=True) == ["a cat", "кот"]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.txt", b"{\\rtf1 a cat}", "rich text"),
        (
            "a.jsonl",
            b'\n{"prompt": "a", "x": ' + b"[" * 5000 + b"]" * 5000 + b"}",
            r"a\.jsonl:2: nested more",
        ),
        ("a.jsonl", b'{"prompt": "a", "x": ' + b"[" * 200 + b"]" * 200 + b"}", r"a\.jsonl:1: nested more"),
        ("a.jsonl", b'{"prompt": "a"}\n{"words": "b"}', r"a\.jsonl:2: no text in `prompt`"),
        ("a.csv", b'id,prompt\n1,"two\nlines"\n2,a cat, asleep\n', r"a\.csv:4: 3 cells instead of 2"),
        ("a.csv", b"id,words\n1,a cat\n", "no column 'prompt' among id, words"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_mistake_is_named_with_its_line(tmp_path, name, content, message):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(UserError, match=message):
        read_prompts([], tmp_path / name, needed=True)
