"""Measures, thresholds and duplicates of texts, on texts whose flaws are known."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from text_curation import score_texts

from nextscale.jobs.curate.text.filter import decide
from nextscale.jobs.curate.text.measures import SHINGLE_WORDS, measure_texts
from nextscale.jobs.curate.text.minhash import estimate_similarity
from nextscale.jobs.curate.text.settings import TextDuplicates, TextFilters
from nextscale.jobs.sample_data.scenes.texts import FLAWS, write_text

FILTERS = TextFilters(min_words=30)

OPEN = TextFilters(
    min_characters=1,
    min_words=1,
    min_word_length=0,
    max_word_length=100,
    max_symbols=10,
    min_alphabetic=0,
    min_stop_words=0,
    max_ellipsis_lines=1,
    max_repeated_lines=1,
    max_top_phrase=1,
)

EXPECTED = {
    "repeated": "exact_duplicate",
    "rewritten": "near_duplicate",
    "short": "short",
    "symbols": "symbols",
    "repeated_lines": "repeated_lines",
    "numbers": "not_words",
}
"""The reason that a flaw is to be rejected for."""


def reasons(texts: list[str], filters: TextFilters = FILTERS) -> list[str | None]:
    found: list[str | None] = decide(score_texts(texts), filters, TextDuplicates())["reason"].to_pylist()
    return found


@pytest.mark.integration
def test_every_planted_flaw_is_found_and_sound_texts_stay() -> None:
    texts = [write_text(3, index) for index in range(1250)]
    found = reasons([text.text for text in texts])
    planted = Counter(text.flaw for text in texts)
    assert min(planted[flaw] for flaw in FLAWS) >= 12
    for flaw, reason in EXPECTED.items():
        hits = sum(text.flaw == flaw and r == reason for text, r in zip(texts, found, strict=True))
        given_reason = sum(r == reason for r in found)
        precision, recall = hits / given_reason, hits / planted[flaw]
        print(f"{reason}: precision {precision:.3f}, recall {recall:.3f} of {planted[flaw]}")
        assert min(precision, recall) >= 0.95
    assert all(r is None for text, r in zip(texts, found, strict=True) if text.flaw is None)


CHINESE = (
    "今天早上，小镇的市场刚刚开门，农民们把新鲜的蔬菜和水果摆在木桌上。一位老人慢慢地走过来，问苹果的价钱，"
    "然后挑了六个最红的。他说自己的孙女在城里上学，周末会坐火车回家。摊主笑着多送了他一把青菜，"
    "因为他们是三十年的邻居。太阳升起来以后，街上的人越来越多，孩子们追着一只黄狗跑，"
    "面包店里飘出香味。到了中午，大部分东西都卖完了，人们收起桌子，商量下个星期要带什么来。"
    "河边的工厂已经关了很多年，不过有几个年轻人正打算把它改成图书馆。"
)
JAPANESE = (
    "朝の市場が開くと、農家の人たちは新しい野菜や果物を木の机に並べる。一人の老人がゆっくりと歩いて来て、"
    "リンゴの値段を聞き、いちばん赤いものを六つ選んだ。孫は町の学校に通っていて、週末には電車で帰ってくるという。"
    "店の人は笑いながら青菜を一束おまけした。三十年来の隣人だからだ。日が高くなるにつれて通りの人は増え、"
    "子どもたちは黄色い犬を追いかけ、パン屋からはよい香りがする。昼にはほとんどの品物が売れ、人々は机を片付けて、"
    "来週は何を持って来ようかと話し合った。"
)
THAI = (
    "เช้านี้ตลาดของเมืองเล็กเพิ่งเปิด ชาวนานำผักสดและผลไม้มาวางบนโต๊ะไม้ ชายชราคนหนึ่งเดินมาช้าๆ "
    "ถามราคาแอปเปิลแล้วเลือกผลที่แดงที่สุดหกผล เขาบอกว่าหลานสาวเรียนอยู่ในเมืองและจะนั่งรถไฟกลับบ้านวันหยุด "
    "แม่ค้ายิ้มแล้วแถมผักให้หนึ่งกำ เพราะเป็นเพื่อนบ้านกันมาสามสิบปี พอสายคนก็มากขึ้น เด็กๆ วิ่งไล่หมาสีเหลือง"
)


def test_sound_texts_without_blanks_stay_and_their_copies_go() -> None:
    texts = [CHINESE, JAPANESE, THAI]
    copies = [text[len(text) // 20 :] for text in texts]
    assert reasons([*texts, *copies]) == [None] * 3 + ["near_duplicate"] * 3


def test_flaws_of_texts_without_blanks() -> None:
    assert reasons(["苹果是在" * 80]) == ["repeated_phrase"]
    assert reasons(["一二。" + "＃＄％＆ " * 60]) == ["not_words"]


@pytest.mark.integration
def test_without_thresholds_the_flaws_stay() -> None:
    """The planted flaws are found by the thresholds, and by nothing else."""
    texts = [write_text(3, index) for index in range(300)]
    found = set(reasons([text.text for text in texts], OPEN))
    assert found <= {None, "exact_duplicate", "near_duplicate"}


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"min_characters": 1_000_000}, "short"),
        ({"max_characters": 2, "min_characters": 1}, "long"),
        ({"min_words": 10_000}, "few_words"),
        ({"min_word_length": 9.0}, "word_length"),
        ({"max_symbols": 0.0}, None),
        ({"min_alphabetic": 1.0}, None),
        ({"min_stop_words": 12}, "no_stop_words"),
        ({"max_top_phrase": 0.0}, "repeated_phrase"),
    ],
)
def test_a_threshold_rejects_for_its_own_reason(change: dict[str, float], reason: str | None) -> None:
    text = write_text(0, 0).text
    assert reasons([text], FILTERS.model_copy(update=change)) == [reason]


def test_bullets_and_ellipses_are_told_by_lines() -> None:
    line = "a list of things that are to be bought and carried home by the two of us"
    bullets = "\n".join(f"- {line} number {n}" for n in range(10))
    ellipses = "\n".join(f"{line} number {n} …" for n in range(10))
    assert reasons([bullets, ellipses]) == ["bullets", "ellipses"]


@pytest.mark.integration
@settings(max_examples=60, deadline=None)
@given(st.integers(0, 10_000), st.integers(0, 60))
def test_signatures_estimate_the_similarity_of_runs_of_words(seed: int, changes: int) -> None:
    rng = random.Random(seed)
    words = [f"w{rng.randrange(5000)}" for _ in range(300)]
    other = list(words)
    for _ in range(changes):
        other[rng.randrange(len(other))] = f"x{rng.randrange(5000)}"
    one, two = (measure_texts([" ".join(w)])[0]["signature"] for w in (words, other))
    sets = [
        {tuple(w[n : n + SHINGLE_WORDS]) for n in range(len(w) - SHINGLE_WORDS + 1)} for w in (words, other)
    ]
    exact = len(sets[0] & sets[1]) / len(sets[0] | sets[1])
    # 128 hashes: a standard deviation of at most 0.045; five of them are never seen in so few examples.
    assert abs(estimate_similarity(one, two) - exact) < 5 * 0.045


@settings(max_examples=100, deadline=None)
@given(st.text(max_size=400))
def test_any_text_can_be_measured(text: str) -> None:
    text = text.encode("utf-8", "ignore").decode()
    found = measure_texts([text])[0]
    assert found["characters"] == len(text)
    shares = [found[name] for name in ("alphabetic", "bullet_lines", "ellipsis_lines", "repeated_lines")]
    assert all(0 <= share <= 1 for share in shares)
    assert measure_texts([text])[0] == found


@pytest.mark.integration
def test_near_duplicates_at_the_limit_are_found() -> None:
    """Against every pair compared by brute force: buckets must not lose what is as similar as the limit."""
    similarity = 0.8
    rng = random.Random(5)
    texts = []
    for number in range(300):
        words = [f"the{rng.randrange(4000)}" for _ in range(120)]
        texts.append(" ".join(words))
        for place in rng.sample(range(len(words)), 1 + number % 3):
            words[place] = f"of{rng.randrange(4000)}"
        texts.append(" ".join(words))
    scored = score_texts(texts)
    table = decide(scored, OPEN, TextDuplicates(min_similarity=similarity))
    signatures = scored["signature"].to_pylist()
    kept: list[int] = []
    for number, signature in enumerate(signatures):
        if all(estimate_similarity(signature, signatures[other]) < similarity for other in kept):
            kept.append(number)
    found = {n for n, reason in enumerate(table["reason"].to_pylist()) if reason == "near_duplicate"}
    expected = set(range(len(texts))) - set(kept)
    near = [n for n in expected if estimate_similarity(signatures[n], signatures[n - 1]) < similarity + 0.06]
    assert len(near) >= 40, "many lie at the limit"
    assert found <= expected
    assert len(found) >= 0.99 * len(expected)
    assert len(found & set(near)) >= 0.98 * len(near)


def test_a_chain_of_small_changes_does_not_pull_in_what_differs() -> None:
    """Each text is compared with kept ones only."""
    rng = random.Random(1)
    words = ["the", "of", *(f"word{rng.randrange(5000)}" for _ in range(200))]
    texts = [" ".join(words)]
    for _ in range(12):
        for _ in range(4):
            words[rng.randrange(2, len(words))] = f"other{rng.randrange(5000)}"
        texts.append(" ".join(words))
    table = decide(score_texts(texts), FILTERS, TextDuplicates(min_similarity=0.8))
    kept = [n for n, status in enumerate(table["status"].to_pylist()) if status == "kept"]
    assert len(kept) >= 3, "far ends of the chain are different texts"
    ids = table["sample_id"].to_pylist()
    assert {d for d in table["duplicate_of"].to_pylist() if d} <= {ids[n] for n in kept}


def test_an_exact_copy_of_a_near_duplicate_names_the_kept_text():
    rng = random.Random(2)
    text = " ".join(["the", "of", *(f"word{rng.randrange(5000)}" for _ in range(200))])
    table = decide(score_texts([text, f"{text} again", f"{text} again"]), FILTERS, TextDuplicates())
    assert table["reason"].to_pylist() == [None, "near_duplicate", "exact_duplicate"]
    assert table["duplicate_of"].to_pylist() == [None, *[table["sample_id"][0].as_py()] * 2]
