"""Measure how well the default redaction tells e-mail addresses from code, on published texts.

    python -m bench.curation.redaction CLONES [--show]

CLONES has a git repository for each of `REPOSITORIES`, as `OWNER+NAME`. Any `NAME@HOST.WORD` is a candidate.
A fixed sample of each corpus's distinct candidates is model-labelled in `redaction_labels.json`, by checksum,
as an `address`, a made-up `example` or `code`. `--show` prints the candidates that have no label. The changed
answers of Code Alpaca need no labels.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import re
import subprocess
import tarfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from bench.harness import write_result
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.jobs.curate.redaction.apply import redact
from nextscale.jobs.curate.redaction.find import find_emails
from nextscale.jobs.curate.redaction.settings import Redaction

ANSWERS = "sahil280114+codealpaca"
REPOSITORIES = {
    "code": {"satijalab+seurat": (".R",), "TheAlgorithms+Python": (".py",)},
    "shell": {
        "progit+progit2": (".asc",),
        "jbranchaud+til": (".md",),
        "trimstray+the-book-of-secret-knowledge": (".md",),
    },
    "prose": {"python+peps": (".rst",)},
}
"""The repositories of each corpus, with the endings of the files that are read."""
SAMPLE = 120
LABELS = Path(__file__).with_name("redaction_labels.json")
CANDIDATE = re.compile(r"[\w.+-]+@[\w-]+(?:\.[\w-]+)*\.[A-Za-z]{2,}")

type Finder = Callable[[str], Iterable[tuple[int, int]]]
type Candidate = tuple[str, int]
"""A line, and the position of an `@` in it."""


def run_git(folder: Path, *arguments: str) -> bytes:
    """Return the output of a git command in a repository."""
    return subprocess.run(["git", "-C", folder, *arguments], capture_output=True, check=True).stdout


def read_lines(folder: Path, endings: tuple[str, ...]) -> Iterator[str]:
    """Yield the lines of a repository's files at its last commit."""
    archive = run_git(folder, "archive", "HEAD", *(f"*{one}" for one in endings))
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        for stream in filter(None, (files.extractfile(one) for one in files if one.isfile())):
            yield from stream.read().decode(errors="replace").splitlines()


def sample_candidates(lines: Iterable[str]) -> dict[str, Candidate]:
    """Return the first occurrences of the candidates with the lowest checksums, by checksum."""
    found: dict[str, Candidate] = {}
    for line in (line for line in lines if "@" in line):
        for one in CANDIDATE.finditer(line):
            key = hashlib.sha256(one[0].encode()).hexdigest()[:10]
            found.setdefault(key, (line, one.start() + one[0].index("@")))
    return dict(sorted(found.items())[:SAMPLE])


def score(find: Finder, samples: dict[str, dict[str, Candidate]]) -> dict[str, Any]:
    """Count the redacted candidates of each label and corpus. Examples count for neither metric."""
    labels = {key: label for label, keys in json.loads(LABELS.read_text()).items() for key in keys.split()}
    total, redacted = Counter[str](), Counter[str]()
    for corpus, sample in samples.items():
        for key, (line, at) in sample.items():
            names = (labels[key], f"{corpus}/{labels[key]}")
            total.update(names)
            redacted.update(names if any(start <= at < end for start, end in find(line)) else ())
    return {
        "precision": redacted["address"] / (redacted["address"] + redacted["code"]),
        "recall": redacted["address"] / total["address"],
        "redacted": {name: [redacted[name], count] for name, count in total.items()},
    }


def count_changed_answers(folder: Path, name: str) -> dict[str, int]:
    """Count the answers of a file that curation changes, and that curation or an export changes."""
    answers = [row["output"] for row in json.loads(run_git(folder, "show", f"HEAD:data/{name}.json"))]
    curated = [redact(one, Redaction(phone=None)) for one in answers]
    return {
        "answers": len(answers),
        "curation": sum(old != new for old, new in zip(answers, curated, strict=True)),
        "export": sum(old != remove_url_secrets(new) for old, new in zip(answers, curated, strict=True)),
    }


def read_samples(clones: Path) -> dict[str, dict[str, Candidate]]:
    """Return the sampled candidates of each corpus."""
    return {
        corpus: sample_candidates(
            line for name, endings in parts.items() for line in read_lines(clones / name, endings)
        )
        for corpus, parts in REPOSITORIES.items()
    }


def main() -> None:
    """Write the results file, or print the candidates that lack a label."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clones", type=Path)
    parser.add_argument("--show", action="store_true")
    arguments = parser.parse_args()
    clones, samples = arguments.clones, read_samples(arguments.clones)
    if arguments.show:
        known = LABELS.read_text()
        for key, (line, at) in (one for sample in samples.values() for one in sample.items()):
            if key not in known:
                print(key, line[max(0, at - 40) : at + 30].strip())
        return
    names = [ANSWERS, *(name for parts in REPOSITORIES.values() for name in parts)]
    figures = score(find_emails, samples) | {
        "commits": {name: run_git(clones / name, "rev-parse", "HEAD").decode().strip() for name in names},
        "changed": {
            name: count_changed_answers(clones / ANSWERS, name)
            for name in ("code_alpaca_20k", "rosetta_alpaca")
        },
    }
    write_result("redaction", figures, ["publicsuffixlist", "regex"])


if __name__ == "__main__":
    main()
