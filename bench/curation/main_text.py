"""Score the main text of HTML pages on two public sets of labelled pages, and time its extraction.

    python -m bench.curation.main_text TRAFILATURA ARTICLES --before CHECKOUT

`TRAFILATURA` is a checkout of adbar/trafilatura at e90b0ef5, whose labels are passages that a page's main
text has and has not. Every fourth of its pages, by a hash of the name, is for tuning, and is scored only with
`--split tuning`. `ARTICLES` is a checkout of scrapinghub/article-extraction-benchmark at 4a3bc97, whose
labels are whole articles. These are scored by their sequences of four words, averaged over the pages.
"""

from __future__ import annotations

import argparse
import gzip
import json
import os
import re
import statistics
import subprocess
import sys
import time
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from bench.harness import write_result

_ROOT = Path(__file__).parents[2]
_EXTRACT = """
import json, sys, time, gzip
from nextscale.jobs.ingest.sources.pages.parse import parse_page
parse_page("warm-up.html", b"<p>The first page loads the libraries.")
for path in json.load(sys.stdin):
    data = (gzip.open if path.endswith(".gz") else open)(path, "rb").read()
    start = time.process_time()
    text = parse_page("page.html", data).record.text or ""
    print(json.dumps([text, time.process_time() - start]))
"""

Texts = list[tuple[str, float]]
"""The main text of each page, with the CPU seconds of its extraction."""


def main() -> None:
    """Extract the pages' text with each checkout and with trafilatura alone, and record the scores."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trafilatura", type=Path)
    parser.add_argument("articles", type=Path)
    parser.add_argument("--before", type=Path, help="a checkout of an earlier release, to compare with")
    parser.add_argument("--split", choices=("tuning", "reported"), default="reported")
    options = parser.parse_args()
    sets = {"passages": (dict(list_passages(options.trafilatura, options.split)), score_passages)}
    if options.split == "reported":
        sets["articles"] = (dict(list_articles(options.articles)), score_articles)
    figures: dict[str, Any] = {}
    for name, (labels, score) in sets.items():
        texts = {"nextscale": extract_texts(_ROOT, list(labels))}
        if options.before:
            texts["before"] = extract_texts(options.before, list(labels))
            texts["trafilatura alone"] = list(map(extract_with_trafilatura, labels))
        figures[name] = {"pages": len(labels)}
        for reader, own in texts.items():
            precision, recall = score([text for text, _ in own], list(labels.values()))
            figures[name][reader] = {
                "precision": round(precision, 3),
                "recall": round(recall, 3),
                "f1": round(statistics.harmonic_mean([precision, recall]), 3),
                "cpu_ms_per_page": round(1000 * statistics.mean(seconds for _, seconds in own), 1),
            }
    print(json.dumps(figures, indent=1))
    if options.split == "reported":
        write_result("main-text", figures, ["lxml", "trafilatura"])


def list_passages(checkout: Path, split: str) -> Iterator[tuple[Path, Any]]:
    """Yield the file and the labelled passages of each page of a split."""
    for label in json.loads((checkout / "tests/evaldata.json").read_bytes()).values():
        if (zlib.crc32(label["file"].encode()) % 4 == 0) == (split == "tuning"):
            paths = (checkout / "tests" / folder / label["file"] for folder in ("cache", "eval"))
            yield next(path for path in paths if path.exists()), label


def list_articles(checkout: Path) -> Iterator[tuple[Path, Any]]:
    """Yield the file and the labelled article of each page."""
    for name, label in json.loads((checkout / "ground-truth.json").read_bytes()).items():
        yield checkout / f"html/{name}.html.gz", label["articleBody"]


def extract_texts(checkout: Path, pages: Sequence[Path]) -> Texts:
    """Read the pages with a checkout's code, in a process of its own."""
    done = subprocess.run(
        [sys.executable, "-c", _EXTRACT],
        input=json.dumps(list(map(str, pages))),
        env={**os.environ, "PYTHONPATH": str(checkout / "src")},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return [tuple(json.loads(line)) for line in done.stdout.splitlines()]


def extract_with_trafilatura(page: Path) -> tuple[str, float]:
    """Return the text that trafilatura's default mode finds without comments, and its CPU seconds."""
    import trafilatura

    data = gzip.decompress(page.read_bytes()) if page.suffix == ".gz" else page.read_bytes()
    start = time.process_time()
    return trafilatura.extract(data, include_comments=False) or "", time.process_time() - start


def score_passages(texts: Sequence[str], labels: Sequence[Any]) -> tuple[float, float]:
    """Return the precision and the recall over all passages. A passage counts if a text has it verbatim."""
    found = Counter[str]()
    for text, label in zip(texts, labels, strict=True):
        line = " ".join(text.split())
        for kind in ("with", "without"):
            found[kind] += sum(" ".join(passage.split()) in line for passage in label[kind])
    return found["with"] / found.total(), found["with"] / sum(len(label["with"]) for label in labels)


def score_articles(texts: Sequence[str], labels: Sequence[Any]) -> tuple[float, float]:
    """Return the mean precision and the mean recall of the pages' sequences of four words."""
    pairs = [(_count_phrases(text), _count_phrases(label)) for text, label in zip(texts, labels, strict=True)]
    return (
        statistics.mean((found & true).total() / found.total() for found, true in pairs if found),
        statistics.mean((found & true).total() / true.total() for found, true in pairs if true),
    )


def _count_phrases(text: str) -> Counter[tuple[str, ...]]:
    words = re.findall(r"\w+", text)
    return Counter(tuple(words[start : start + 4]) for start in range(len(words) - 3))


if __name__ == "__main__":
    main()
