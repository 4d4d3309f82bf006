"""Curate a folder of JSON Lines files with datatrove, in one process, and print the number of kept texts.

    python bench/peers/text_curation.py TEXTS WORK

Use a Python in which datatrove is installed. `bench.curation.text_speed` says how this work compares with
nextscale's.
"""

from __future__ import annotations

import sys
from pathlib import Path

from datatrove.executor import LocalPipelineExecutor
from datatrove.pipeline.dedup import minhash
from datatrove.pipeline.filters import GopherQualityFilter, GopherRepetitionFilter
from datatrove.pipeline.formatters import PIIFormatter
from datatrove.pipeline.readers import JsonlReader
from datatrove.pipeline.writers import JsonlWriter
from datatrove.utils.word_tokenizers import WordTokenizer

STOP_WORDS = ["the", "be", "to", "of", "and", "that", "have", "with", "is", "are", "a", "in"]


class WhiteSpace(WordTokenizer):  # type: ignore[misc]
    """Splits words at white space, which is much faster than datatrove's default, spaCy."""

    def word_tokenize(self, text: str) -> list[str]:
        """Split a text into words."""
        return text.split()

    def sent_tokenize(self, text: str) -> list[str]:
        """Refuse to split a text into sentences, which no step needs."""
        raise NotImplementedError

    def span_tokenize(self, text: str) -> list[tuple[int, int]]:
        """Refuse to locate a text's sentences, which no step needs."""
        raise NotImplementedError


def main() -> None:
    """Filter the texts, remove near duplicates, replace e-mail addresses and write the rest."""
    texts, work = sys.argv[1:]
    words, config = WhiteSpace(), minhash.MinhashConfig(n_grams=5, num_buckets=16, hashes_per_bucket=8)
    filter_and_hash = [
        JsonlReader(texts),
        GopherQualityFilter(stop_words=STOP_WORDS, language=words),
        GopherRepetitionFilter(0.3, None, None, None, ((2, 0.2),), (), language=words),
        JsonlWriter(f"{work}/filtered", compression=None),
        minhash.MinhashDedupSignature(f"{work}/signatures", config, language=words),
    ]
    find_pairs = [minhash.MinhashDedupBuckets(f"{work}/signatures", f"{work}/pairs", config=config)]
    cluster = [minhash.MinhashDedupCluster(f"{work}/pairs", f"{work}/copies", config)]
    write = [
        JsonlReader(f"{work}/filtered"),
        minhash.MinhashDedupFilter(f"{work}/copies"),
        PIIFormatter(remove_ips=False),
        JsonlWriter(f"{work}/kept", compression=None),
    ]
    stages = (filter_and_hash, 1), (find_pairs, config.num_buckets), (cluster, 1), (write, 1)
    for number, (steps, tasks) in enumerate(stages):
        LocalPipelineExecutor(steps, tasks=tasks, workers=1, logging_dir=f"{work}/logs/{number}").run()
    print(sum(1 for path in Path(work, "kept").iterdir() for _ in path.open("rb")))


if __name__ == "__main__":
    main()
