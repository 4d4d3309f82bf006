"""Measure whether published dialogues and instructions reach their packs byte for byte.

    python -m bench.curation.verbatim DATA PHOTOS WORK [--part tuning]

`published_dialogues.py` names the sources in DATA. A hash of each row puts it into the part `tuning` or
`test`. Only `test` writes the results file, so look for faults in `tuning`. PHOTOS is a folder of at least
2,500 JPEG files, which stand in for the datasets' images. WORK is a new folder. It gets the home, and
`findings.jsonl` with every record that was rejected or changed.

`nextscale run` builds the packs of a stage of dialogues. Their tokens are decoded by transformers, and are
compared with the published rows. The roles and the loss of each turn must be right too.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
from PIL import Image, ImageOps
from transformers import AutoTokenizer

from bench.curation.imagefolder import run
from bench.curation.published_dialogues import Row, find_defect, iter_datasets, list_turns
from bench.harness import write_result
from nextscale.jobs.curate.edit.settings import TASKS

PARTS = ("tuning", "test")
MAX_ROWS = 200
"""The number of rows of a part that each family takes from each dataset."""

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"

_EVERY_TASK = json.dumps(dict.fromkeys([*TASKS, "other"], 1))

RECIPE = f"""
format: 3
name: verbatim
model: {{preset: tiny, text_tokenizer: {TOKENIZER}}}
tokenizer: {{pretrained: builtin}}
levels: {{small: {{schedule: [1, 2, 3, 4], cell: 8}}}}
sources:
  t2i: {{kind: scenes, count: 2}}
  text: {{kind: messages, uri: ./text}}
  understanding: {{kind: table, uri: ./understanding, columns: {{turns: messages, images: images}}}}
  edit: {{kind: table, uri: ./edit, columns: {{before: before, after: after, instruction: instruction}}}}
curation:
  understanding: {{inverted: 0, rewritten: 0, knowledge: 0, text_rich: null}}
  # The edits' images are stand-ins, so these keys turn off the judging of images and the quotas of tasks.
  edit: {{min_score: 0, max_changed: 1, max_bad: 1, met: 0, target: {_EVERY_TASK}}}
stages:
  sft:
    level: small
    dialogue: true
    steps: 1
    learning_rate: 1e-4
    mixture: {{text: 10, understanding: 10, edit: 1}}
    packing: {{max_tokens: 32768, repeat_scarce: true}}
"""

_TURN = re.compile(r"<\|im_start\|>(\w+)\n(.*?)(?:<\|im_end\|>\n?|\Z)", re.DOTALL)
_PLACEHOLDER = re.compile(r"\[(?:email|phone)\]")
_MADE_UP = re.compile(r"(?i)example|domain|company|test|xyz|abc|@e?mail\.|j(ohn|ane)|555|123\D{0,2}456")
"""The pattern of a redacted string that is an example, and nobody's address or number."""

Turns = list[tuple[str, str]]


@dataclass(frozen=True)
class Record:
    """A published row, with the reason why it is not a good record, if any."""

    dataset: str
    row: Row
    defect: str | None


def main() -> None:
    """Run one part of the data up to its packs, and count the outcomes."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("data", "photos", "work"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--part", choices=PARTS, default="test")
    options = parser.parse_args()
    work, families = options.work.resolve(), choose_records(options.data, options.part)
    work.mkdir(parents=True)
    photos = iter(sorted(options.photos.rglob("*.jpg")))
    for family, records in families.items():
        write_source(work / family, [one.row for one in records], photos)
    (work / "recipe.yaml").write_text(RECIPE.replace("./", f"{work}/"))
    run("run", f"--recipe={work}/recipe.yaml", f"--home={work}/home", "--select=packs/sft")
    figures = count_outcomes(families, work)
    if options.part == "test":
        write_result("verbatim", figures, ["pyarrow", "transformers"])
    else:
        print(json.dumps(figures, indent=1))


def choose_records(data: Path, part: str) -> dict[str, list[Record]]:
    """Return the records of one part, by family. A row that a dataset repeats is taken once."""
    found = defaultdict[str, list[Record]](list)
    for dataset, families, rows in iter_datasets(data):
        hashed = {hashlib.sha256(json.dumps(list_turns(row)).encode()).digest(): row for row in rows}
        for number, family in enumerate(families):
            keys = (key for key in sorted(hashed) if PARTS[key[-1] % 2] == part)
            own = [hashed[key] for key in keys if key[-2] % len(families) == number]
            found[family] += (Record(dataset, row, find_defect(row)) for row in own[:MAX_ROWS])
    return found


def write_source(folder: Path, rows: list[Row], photos: Iterator[Path]) -> None:
    """Write the rows of the family that names the folder. Each row with an image gets a photo of its own."""
    folder.mkdir()
    with (folder / "rows.jsonl").open("w", encoding="utf-8") as stream:
        for number, row in enumerate(rows):
            cells = dict(row)
            if folder.name != "text":
                image = Image.open(next(photos)).convert("RGB")
                image.save(folder / f"{number}.png")
            if folder.name == "understanding":  # A table has one column of turns.
                turns = cells.pop("conversations", None) or row["messages"]
                cells |= {"messages": turns, "images": [f"{number}.png"]}
            elif folder.name == "edit":
                image.paste(ImageOps.invert(image.crop((40, 40, 100, 100))), (40, 40))
                image.save(folder / f"{number}-after.png")
                cells |= {"before": f"{number}.png", "after": f"{number}-after.png"}
            print(json.dumps(cells, ensure_ascii=False), file=stream)


def read_rows(folder: Path, pattern: str) -> Iterator[Row]:
    """Yield the rows of the Parquet files below a folder that match a pattern."""
    return (row for file in sorted(folder.rglob(pattern)) for row in pq.read_table(file).to_pylist())


def decode_packs(home: Path) -> dict[int, tuple[Turns, str]]:
    """Return the turns of each packed document and its text with a loss, by sample id, without images."""
    tokenizer, found = AutoTokenizer.from_pretrained(TOKENIZER), {}
    packs = (
        pack for name in ("packs", "held-out") for pack in read_rows(home / "packs", f"{name}-*.parquet")
    )
    for document in (one for pack in packs for one in pack["documents"]):
        ids = np.frombuffer(document["text_ids"], "<u4")
        texts = [one for one in document["segments"] if one["kind"] == "text"]
        has_loss = np.repeat([one["loss"] for one in texts], [one["length"] for one in texts])
        whole, learnt = (str(tokenizer.decode(some.tolist())) for some in (ids, ids[has_loss]))
        found[document["sample_id"]] = _TURN.findall(whole), learnt.replace("<|im_end|>", "")
    return found


def compare(family: str, written: Turns, packed: Turns, learnt: str) -> list[str] | None:
    """Return the strings that redaction replaced, or None if the document differs in any other way."""
    if written[0][0] != "system":
        packed = packed[1:]  # The template adds a system prompt of its own.
    if family == "edit":
        written = [*written, ("assistant", "")]
    answers = "".join(text for role, text in packed if role == "assistant")
    if learnt != answers or [role for role, _ in written] != [role for role, _ in packed]:
        return None
    replaced: list[str] = []
    for (_, before), (_, after) in zip(written, packed, strict=True):
        expected = before.removeprefix("<image>\n")
        if expected != after:
            pattern = "(.{1,80}?)".join(map(re.escape, _PLACEHOLDER.split(after)))
            if not (match := re.fullmatch(pattern, expected)):
                return None
            replaced += (one for one in match.groups() if not _PLACEHOLDER.fullmatch(one))
    return replaced


def iter_outcomes(families: dict[str, list[Record]], home: Path) -> Iterator[tuple[Record, Row]]:
    """Yield each record with its `family` and `outcome`, and with the details that explain the outcome."""
    documents = decode_packs(home)
    later = [
        *read_rows(home / "tokens", "catalogue.parquet"),
        *read_rows(home / "packs", "catalogue-*.parquet"),
    ]
    refused = {row["sample_id"]: row for row in later if row["reason"]}
    for family, stage in (("text", "mixed"), ("understanding", "dialogues"), ("edit", "mixed")):
        listed = read_rows(home / "curated" / family / stage, "catalogue.parquet")
        # A record's name ends with its position in the file.
        rows = sorted(listed, key=lambda row: int(re.findall(r"\d+", row["source"])[-1]))
        for row, record in zip(rows, families[family], strict=True):
            found: Row = {"family": family, "outcome": "lost"}
            if row["status"] == "kept" and (document := documents.get(row["sample_id"])):
                replaced = compare(family, list_turns(record.row), *document)
                outcome = "changed" if replaced is None else "redacted" if replaced else "identical"
                found |= {"outcome": outcome, "replaced": replaced, "packed": document[0]}
            elif reason := row["reason"] or refused.get(row["sample_id"], {}).get("reason"):
                found |= {"outcome": "rejected", "reason": reason, "detail": row["detail"]}
            yield record, found


def count_outcomes(families: dict[str, list[Record]], work: Path) -> dict[str, Any]:
    """Count the outcomes of the good records and of the others, and write `findings.jsonl`."""
    counts = defaultdict[str, Counter[str]](Counter)
    datasets = defaultdict[str, Counter[str]](Counter)
    with (work / "findings.jsonl").open("w", encoding="utf-8") as stream:
        for record, found in iter_outcomes(families, work / "home"):
            outcome = found["outcome"]
            counts["all"][outcome] += 1
            if record.defect:
                counts["not_good"][f"{record.defect}: {outcome}"] += 1
            else:
                counts["good"][outcome] += 1
                counts["good_rejected"].update([found["reason"]] if outcome == "rejected" else [])
                datasets[f"{found['family']}/{record.dataset}"][found.get("reason") or outcome] += 1
            for one in found.get("replaced") or ():
                counts["redactions"]["example" if _MADE_UP.search(one) else "other"] += 1
            if outcome != "identical":
                print(json.dumps(vars(record) | found, ensure_ascii=False), file=stream)
    rate = round(counts["good"]["rejected"] / counts["good"].total(), 4)
    return {
        "records": counts["all"].total(),
        "good_rejected_rate": rate,
        **counts,
        "good_by_dataset": datasets,
    }


if __name__ == "__main__":
    main()
