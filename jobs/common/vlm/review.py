"""Check all VLM replies of a finished stage together, since each worker has monitored only its own."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Manifest, read_table
from nextscale.jobs.common.vlm.answer_monitor import SAME_ANSWER_FIX, describe_malformed, excerpt, suggest_fix
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.common.vlm.transcript import REPLIES
from nextscale.jobs.common.vlm.usage import Usage

_MIN_IDENTICAL = 5
"""The minimum number of different images at which one identical answer for all of them is reported."""


def review(folder: str, manifest: Manifest, model: Asked) -> list[str]:
    """Return a message, with a fix, for each problem with the VLM answers in a finished output."""
    said = Usage.model_validate(manifest.metadata["vlm"])
    asked, lost = said.asked, said.unreachable
    if asked - lost < model.min_answered * asked:
        share = f"{lost} of {asked} questions did not reach the model"
        return [f"{share}, but {model.min_answered:.0%} must reach it: raise vlm.round to retry them"]
    paths = [storage.join(folder, path) for path in manifest.paths(".parquet") if path.startswith(REPLIES)]
    columns = ["prompt", "answer", "problem", "detail", "topic"]
    replies = [row for path in paths for row in read_table(path, columns).to_pylist()]
    where = f". The replies are in {storage.join(folder, REPLIES)}" if paths else ""
    return [problem + where for problem in _problems(said, replies, model)]


def _problems(said: Usage, replies: list[dict[str, Any]], model: Asked) -> Iterator[str]:
    if said.malformed > model.max_malformed * said.asked:
        faults = Counter(row["detail"] for row in replies if row["problem"] == "malformed")
        yield f"{describe_malformed(said.malformed, said.asked, faults)}. {suggest_fix(faults, model)}"
    elif said.asked and not said.answered and model.min_answered:
        why = next((row["detail"] or row["problem"] for row in replies), "")
        what = f"none of {said.asked} questions was answered" + (f" ({why})" if why else "")
        yield f"{what}. Check that vlm.model accepts images, then raise vlm.round"
    for prompt in sorted({row["prompt"] for row in replies}) if model.max_identical else ():
        rows = [row for row in replies if row["prompt"] == prompt and row["answer"]]
        topics = {row["topic"] for row in rows} - {None}
        if len(topics) >= _MIN_IDENTICAL and len({row["answer"] for row in rows}) == 1:
            answer = excerpt(rows[0]["answer"])
            yield f"all {len(rows)} images got the same answer, {answer}. {SAME_ANSWER_FIX}"
