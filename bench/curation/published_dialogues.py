"""Read published dialogues and edit instructions for `verbatim.py`, with no code of nextscale.

`DATA` has a clone `<owner>/<name>/` of each GitHub repository in `COMMITS`. The files are read at these
commits, whatever is checked out. Each dataset has its own licence, and none is part of this repository.

A row that is published as a list of messages is passed on as it is. Other rows are put into that form.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

FACTORY, GSM8K, CODE = "hiyouga/LLaMA-Factory", "openai/grade-school-math", "sahil280114/codealpaca"
TABLES, CHINESE, TASKS = "lupantech/PromptPG", "shibing624/MedicalGPT", "yizhongw/self-instruct"
FASTCHAT, LLAVA, FERRET = "lm-sys/FastChat", "haotian-liu/LLaVA", "apple/ml-ferret"
IMGEDIT, REQUESTS = "PKU-YuanGroup/ImgEdit", "airsplay/VisualRelationships"
COMMITS = {
    FACTORY: "ff6d4d12eeb035d6ce06805a5733dd7b29f2ac30",
    GSM8K: "3101c7d5072418e28b9008a6636bde82a006892c",
    CODE: "2f78ddc5c682ed6738ad092bbbfa59ba915afcb0",
    TABLES: "7cf61b1bec07222fc24b4f5a1410911f77c2d2c9",
    CHINESE: "2f1008cfa49cbba69ff6f138c3b5e2fb0646bdc7",
    TASKS: "0b26ccaa415992100fa32df62d41b994cf928e23",
    FASTCHAT: "0e6d3e4beaab66f4d3f93db72541a4abab8af28d",
    LLAVA: "c121f0432da27facab705978f83c4ada465e46fd",
    FERRET: "3c9e5c93c2c3048638f73848343d03f37824eb2b",
    IMGEDIT: "547185d12c08267a862b94248576e1746e479937",
    REQUESTS: "9bee562ddb09e0872fd949bc1e7b1b3eaeb8e504",
}

Row = dict[str, Any]

_BOTH = ("text", "understanding")
"""The families among which the rows of most datasets are divided, because each family has its own checks."""

_ROLES = {"human": "user", "gpt": "assistant"}


def iter_datasets(data: Path) -> Iterator[tuple[str, tuple[str, ...], list[Row]]]:
    """Yield each dataset's name, the families as which it is read, and its rows."""

    def read(repository: str, path: str) -> Any:
        command = ["git", "-C", str(data / repository), "show", f"{COMMITS[repository]}:{path}"]
        content = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
        return list(map(json.loads, content.splitlines())) if path.endswith("l") else json.loads(content)

    yield "alpaca", _BOTH, read(FACTORY, "data/v1_sft_demo.jsonl")
    yield "ultrafeedback", _BOTH, read(FACTORY, "data/kto_en_demo.json")
    yield "glaive", ("text",), read(FACTORY, "data/glaive_toolcall_en_demo.json")
    yield "sharegpt-zh", _BOTH, read(CHINESE, "data/sft/sharegpt_zh_1K_format.jsonl")
    yield "vicuna-identity", ("text",), read(FASTCHAT, "data/dummy_conversation.json")
    rows = read(FACTORY, "data/dpo_en_demo.json")
    yield "dpo-mix", _BOTH, [{"conversations": [*row["conversations"], row["chosen"]]} for row in rows]
    rows = read(CODE, "data/code_alpaca_2k.json")
    yield "code-alpaca", _BOTH, [_make_row(row["instruction"], row["input"], row["output"]) for row in rows]
    rows = [row | row["instances"][0] for row in read(TASKS, "human_eval/user_oriented_instructions.jsonl")]
    yield "self-instruct", _BOTH, [_make_row(row["instruction"], row["input"], row["output"]) for row in rows]
    rows = read(TABLES, "data/tabmwp/problems_dev1k.json").values()
    yield "tabmwp", _BOTH, [_make_row(row["table"], row["question"], row["solution"]) for row in rows]
    yield "gsm8k", _BOTH, list(map(_separate_reasoning, read(GSM8K, "grade_school_math/data/test.jsonl")))
    rows = read(LLAVA, "playground/data/coco2014_val_gpt4_qa_30x3.jsonl")
    yield (
        "llava",
        ("understanding",),
        [_make_row("<image>", row["instruction"], row["output"]) for row in rows],
    )
    rows = []
    for task in ("ground_conv", "refer_caption", "refer_reason"):
        files = (
            read(FERRET, f"ferret/eval/ferret_gpt4_data/{task}/{one}.jsonl") for one in ("question", "answer")
        )
        questions, answers = ({row["question_id"]: row["text"] for row in file} for file in files)
        rows += [_make_row("<image>", questions[key], answer) for key, answer in answers.items()]
    yield "ferret", ("understanding",), rows
    rows = read(IMGEDIT, "Benchmark/Basic/basic_edit.json").values()
    yield "imgedit", ("edit",), [{"instruction": row["prompt"]} for row in rows]
    rows = read(REQUESTS, "dataset/adobe/train.json")
    yield "editing-requests", ("edit",), [{"instruction": text} for row in rows for text in row["sents"]]


def _make_row(first: str, second: str, answer: str) -> Row:
    question = "\n".join(filter(None, (first, second)))
    return {"messages": [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]}


def _separate_reasoning(problem: Row) -> Row:
    """Return a problem of GSM8K with its worked solution in `reasoning_content`, as reasoning data has it."""
    steps, _, result = problem["answer"].rpartition("\n#### ")
    row = _make_row(problem["question"], "", result)
    row["messages"][1]["reasoning_content"] = steps
    return row


def list_turns(row: Row) -> list[tuple[str, str]]:
    """Return the role and the text of each turn that a row should give."""
    if "instruction" in row:
        return [("user", row["instruction"])]
    turns = []
    for message in row.get("messages") or row["conversations"]:
        role, text = message.get("role") or message["from"], message.get("content", message.get("value"))
        text = text if isinstance(text, str) else "".join(part["value"] for part in text)
        if thoughts := message.get("reasoning_content"):
            text = f"<think>\n{thoughts}\n</think>\n\n{text}"
        turns.append((_ROLES.get(role, role), text))
    return turns


def find_defect(row: Row) -> str | None:
    """Return why a row is not a good record, or None. The rules do not depend on what nextscale decides."""
    turns = list_turns(row)
    if row.get("label") is False:
        return "its authors label it as bad"
    if json.loads(row.get("tools") or "[]") or {role for role, _ in turns} - {"system", "user", "assistant"}:
        return "it uses tools"
    return "a turn is empty" if any(not text.strip() for _, text in turns) else None
