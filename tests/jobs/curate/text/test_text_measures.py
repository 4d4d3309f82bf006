"""The measures of whole texts and columns equal those of a plain reference, which works word by word."""

from __future__ import annotations

import random
import sys
import unicodedata
import zlib
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import regex
from datasketch import MinHash, MinHashLSH
from text_curation import Curation

from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import SilentReporter
from nextscale.infra.words import fold, fold_each, words
from nextscale.jobs.curate import stages
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.text import score
from nextscale.jobs.curate.text.measures import measure_texts
from nextscale.jobs.curate.text.minhash import compute_minhashes, find_near_duplicates
from nextscale.jobs.curate.text.rules import RULES
from nextscale.jobs.curate.text.settings import TextFilters, TextScoreSettings
from nextscale.jobs.ingest.sources.settings import TextJsonlSource

ALONE = r"[\p{Han}\p{Hiragana}\p{Bopomofo}\p{Yi}\p{Line_Break=Complex_Context}]"
WORD = regex.compile(rf"{ALONE}\p{{M}}*\p{{P}}*|(?:(?!{ALONE})\S)+", regex.V1)
SPELLINGS = str.maketrans("\u2019\u02bc\u2010\u2011", "''--", "\xad\u200b\u2060\ufeff")
STOP_WORDS = {"the", "be", "to", "of", "and", "that", "have", "with", "is", "are", "a", "in"}

ASCII = [
    "The",
    "the",
    "of",
    "OF.",
    "(cat)",
    "x1",
    "42",
    "...",
    "#",
    "-",
    "*",
    " ",
    " ",
    " ",
    "\n",
    "\r\n",
    "\t",
    "\v\f\x1c",
    "\0",
]
ACCENTS = [*"éßİŉΣς\u0301\xa8\ufb01\uff21\u2019\u2011\xad\u200b\xa0\x85\u2028…•²\ufdfa", "한", "\u1161"]
SPACELESS = [*"的中文。「のカ\u3000\x1c\x1f\u02ea\U00020000", "ที่"]


def fold_plainly(text: str) -> str:
    folded = unicodedata.normalize("NFKC", text.translate(SPELLINGS)).casefold()
    return " ".join(unicodedata.normalize("NFKC", folded).translate(SPELLINGS).split())


def hash_shingle(shingle: list[str]) -> int:
    value, hashes = 0, [zlib.crc32(word.encode(), 1) for word in shingle]
    for one in hashes + [0] * (5 - len(hashes)):
        value = (value ^ one) * 0x9E3779B97F4A7C15 % 2**64
        value ^= value >> 32
    return value % 2**32


def hash_plainly(items: list[int]) -> MinHash:
    signature = MinHash(128, hashfunc=int, scheme="affine32")
    signature.update_batch(items)
    return signature


def measure_plainly(text: str) -> dict[str, Any]:
    found = WORD.findall(text)
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    count, line_count = max(1, len(found)), max(1, len(lines))
    pairs = Counter(pairwise(word.casefold() for word in found))
    (first, second), times = min(pairs.items(), key=lambda one: (-one[1], one[0]), default=(("", ""), 0))
    phrase = first + ("" if regex.match(ALONE, first) else " ") + second
    plain = [fold_plainly(word).strip(".,;:!?\"'()[]。、「」『』《》") for word in found]
    runs = [hash_shingle(plain[n : n + 5]) for n in range(max(1, len(plain) - 4))]
    return {
        "characters": len(text),
        "words": len(found),
        "word_length": sum(5 if regex.match(ALONE, word) else len(word) for word in found) / count,
        "symbols": (text.count("#") + text.count("...") + text.count("…")) / count,
        "alphabetic": sum(any(c.isalpha() for c in word) for word in found) / count,
        "stop_words": len(STOP_WORDS & {word.casefold().strip(".,;:!?") for word in found})
        + sum(one in text for one in ("的", "の", "ที่")),
        "bullet_lines": sum(line[0] in "-*•" for line in lines) / line_count,
        "ellipsis_lines": sum(line.endswith(("...", "…")) for line in lines) / line_count,
        "repeated_lines": (len(lines) - len(set(lines))) / line_count,
        "top_phrase": times * len(phrase) / len(text) if times > 1 else 0.0,
        "signature": hash_plainly(runs).hashvalues.astype("<u4").tobytes(),
    }


@pytest.mark.parametrize("pieces", [ASCII, ASCII + ACCENTS, ASCII + ACCENTS + SPACELESS])
def test_measures_equal_the_reference(pieces: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nextscale.jobs.curate.text.measures.is_in_other_language", lambda *_: False)
    rng = random.Random(0)
    lengths = (*range(20), *rng.choices(range(200), k=80), 0, 3, 12_000)
    texts = ["".join(rng.choices(pieces, k=length)) for length in lengths]
    for text, measures in zip(texts, measure_texts(texts), strict=True):
        assert measures == measure_plainly(text) == measure_texts([text])[0], ascii(text)
        assert fold(text) == fold_plainly(text)
    assert measure_texts([text[:6000]])[0]["signature"] != measures["signature"]
    assert measure_texts([]) == []


@pytest.mark.parametrize(
    ("text", "is_judged"),
    [
        ("Der Reiher stand den ganzen Morgen im flachen Wasser und wartete auf einen Fisch.", False),
        ("Haikara seisoi koko aamun matalassa vedessä odottamassa ohikulkevaa kalaparvea.", False),
        ("Цапля всё утро стояла на мелководье и ждала, когда рыба подплывёт к её ногам.", False),
        ("왜가리는 아침 내내 얕은 물 속 에 서 서 물고기 가 오기 를 기다렸다", False),
        ("cheap shoes best watches discount bags luxury hotels online quality wholesale", True),
        ("苍鹭 浅水 清晨 渔船 海湾 风暴 市场", True),
    ],
)
def test_only_languages_with_a_list_are_judged_by_their_words(text: str, is_judged: bool) -> None:
    measures = pa.Table.from_pylist(measure_texts([text, "the cat is in a box"]))
    rules = (rule for rule in RULES if rule.measure in ("stop_words", "word_length"))
    assert any(0 in rule.broken_by(measures, TextFilters()) for rule in rules) == is_judged


def test_an_old_output_that_is_repeated_takes_no_rows_of_the_old_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Old and new signatures in one drop would hide its near duplicates."""
    monkeypatch.setattr(stages, "run_units", lambda _, units, work, *__, **___: list(map(work, units)))
    (file := tmp_path / "texts/a.jsonl").parent.mkdir()
    file.write_text('{"text": "the cat"}')
    curation = Curation(tmp_path, source := TextJsonlSource(uri=str(file.parent)))

    def read_signature(name: str, **versions: Any) -> bytes:
        spec = JobSpec(
            asset="text/scored",
            partition="text-0000",
            fingerprint="0" * 16,
            seed=0,
            inputs={"raw/text": list(curation.raw.values())},
            output=str(tmp_path / name),
            cache=str(tmp_path / "cache"),
            settings=TextScoreSettings(source=source, max_bytes=100),
            **versions,
        )
        score.run(spec, SilentReporter())
        return read_catalogue(spec.output)["signature"][0].as_py()

    with monkeypatch.context() as old_code:
        old_code.setattr(score, "measure_texts", lambda _: [{"signature": b"old"}])
        read_signature("first", version="6")
    earlier = (str(tmp_path / "first"),)
    assert read_signature("cached", version="6", earlier=earlier) == b"old"
    assert read_signature("repeated", version="6", earlier=earlier, earlier_versions=("6",)) != b"old"


@pytest.mark.integration
def test_every_character_is_split_and_folded_as_in_the_reference() -> None:
    for character in map(chr, range(sys.maxunicode + 1)):
        if unicodedata.category(character) not in ("Cn", "Co"):
            found = words(text := f"a{character}b {character} e")
            assert found == WORD.findall(text), ascii(text)
            assert fold_each(found) == list(map(fold_plainly, found)), ascii(text)


@pytest.mark.parametrize(("similarity", "bands", "length"), [(0.8, 21, 6), (0.5, 42, 3)])
def test_near_duplicates_equal_those_of_a_plain_index(similarity: float, bands: int, length: int) -> None:
    rng = random.Random(1)
    starts = (rng.randrange(600) for _ in range(120))
    sets = [list(range(start, start + 60)) for start in starts]
    index, signatures = MinHashLSH(num_perm=128, params=(bands, length)), list(map(hash_plainly, sets))
    expected: list[int | None] = []
    for row, one in enumerate(signatures):
        similar = (n for n in index.query(one) if one.jaccard(signatures[n]) >= similarity)
        expected.append(min(similar, default=None))
        if expected[-1] is None:
            index.insert(row, one)
    assert 10 < expected.count(None) < 110
    ours = compute_minhashes(np.array(sets, np.uint32).ravel(), np.full(len(sets), 60))
    assert find_near_duplicates(ours, similarity) == expected
    assert find_near_duplicates([], similarity) == []


def test_near_duplicates_are_found_far_apart_in_a_large_drop():
    signatures = [
        one.tobytes() for one in np.random.default_rng(0).integers(2**32, size=(9000, 128), dtype="<u4")
    ]
    found = find_near_duplicates([*signatures, *signatures[::1000]], 0.8)
    assert found == [None] * 9000 + list(range(0, 9000, 1000))
