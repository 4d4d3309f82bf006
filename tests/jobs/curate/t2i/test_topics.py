import subprocess
import sys
import unicodedata
from types import SimpleNamespace

import pytest
import torch

from nextscale.jobs.curate.pictures.settings import Topics
from nextscale.jobs.curate.t2i.settings import Balance, T2ICuration
from nextscale.jobs.curate.t2i.topics import TopicClassifier
from nextscale.jobs.curate.t2i.zero_shot import PictureClassifier

TOPICS = Topics(taxonomy={"animal": ["cat", "polar bear"], "food": ["Café", "hot dog"], "dog": ["dog"]})


@pytest.mark.parametrize(
    ("caption", "topic"),
    [
        ("A cat.", "animal"),
        ("CAT on a mat", "animal"),
        ("concatenate", "other"),
        ("cats", "other"),
        ("a polar\n bear", "animal"),
        ("at the CAFÉ", "food"),
        (unicodedata.normalize("NFD", "at the Café"), "food"),
        ("at the ｃａｆé", "food"),
        ("a hot dog", "food"),
        ("a dog", "dog"),
        ("a dog and a cat", "animal"),
        ("", "other"),
        (None, "other"),
    ],
)
def test_topic_of_a_caption(caption: str | None, topic: str) -> None:
    assert TopicClassifier(TOPICS)(caption) == topic


@pytest.mark.parametrize(
    ("word", "caption"),
    [
        ("苹果", "桌子上有一个红苹果。"),
        ("苹果", "「苹果」"),
        ("リンゴ", "赤いリンゴの絵"),
        ("りんご", "りんごが二つ"),
        ("사과", "빨간 사과가 있다"),
        ("แอปเปิล", "มีแอปเปิลแดงบนโต๊ะ"),
        ("ໝາ", "ໂຕໝາສີດຳ"),
        ("ផ្លែប៉ោម", "មានផ្លែប៉ោមក្រហម"),
        ("ပန်းသီး", "စားပွဲပေါ်တွင်ပန်းသီးရှိသည်"),
        ("सेब", "मेज़ पर सेब है"),
        ("apple", "一个apple在桌子上"),
        ("apple", "an apple’s skin"),
        ("king's cake", "the King’s\N{NO-BREAK SPACE}cake"),
        ("t-shirt", "a T\N{NON-BREAKING HYPHEN}shirt"),
        ("strawberry", "a straw\N{SOFT HYPHEN}berry"),
    ],
)
def test_a_word_is_found_in_any_script(word: str, caption: str) -> None:
    assert TopicClassifier(Topics(taxonomy={"food": [word]}))(caption) == "food"


@pytest.mark.parametrize(
    ("word", "caption"),
    [
        ("apple", "applesauce"),
        ("リンゴ", "アリンゴ"),
        ("사과", "파인사과"),
        ("सेब", "सेबी"),
        ("苹果", "苹 果树"),
    ],
)
def test_a_part_of_a_word_is_no_word(word: str, caption: str) -> None:
    assert TopicClassifier(Topics(taxonomy={"food": [word]}))(caption) == "other"


def test_without_a_taxonomy_all_is_other() -> None:
    assert TopicClassifier(Topics(other="rest"))("a cat") == "rest"


@pytest.mark.parametrize("form", ["NFC", "NFD"])
def test_a_word_is_the_same_however_its_accents_are_spelt(form: str) -> None:
    word = unicodedata.normalize(form, "Grüße")
    assert TopicClassifier(Topics(taxonomy={"letters": [word]}))("Liebe Grüße!") == "letters"


def test_words_are_no_patterns() -> None:
    assert TopicClassifier(Topics(taxonomy={"code": ["c++", "a.b"]}))("in C++ and so on") == "code"
    assert TopicClassifier(Topics(taxonomy={"code": ["a.b"]}))("axb") == "other"


@pytest.mark.integration
def test_topics_by_caption_need_no_torch() -> None:
    code = "import sys, nextscale.jobs.curate.t2i.topics; sys.exit('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0


def test_a_target_of_a_topic_that_is_none_is_one_line() -> None:
    """Misspelt, it would have no pictures, and the others without a weight would keep nothing."""
    with pytest.raises(
        ValueError, match=r"balance.target names 'foood', .*: 'animal', 'dog', 'food', 'other'"
    ):
        T2ICuration(topics=TOPICS, balance=Balance(target={"animal": 1, "foood": 1}))
    T2ICuration(topics=TOPICS, balance=Balance(target={"animal": 1, "other": 1}))
    T2ICuration(topics=TOPICS, balance=Balance(target="even"))


TWO_LEVELS = Topics(taxonomy={"animal": {"pet": ["cat"], "bird": ["owl"], "none": []}, "food": ["bread"]})


def test_a_caption_gets_the_first_subtopic_that_matches() -> None:
    classify = TopicClassifier(TWO_LEVELS)
    found = [classify.leaf(text) for text in ("an owl and a cat", "an owl with bread", "bread", "a stone")]
    assert found == [("animal", "pet"), ("animal", "bird"), ("food", None), ("other", None)]


@pytest.mark.parametrize(
    ("probabilities", "least", "expected"),
    [
        ((0.25, 0.35, 0.4), 0.5, ("animal", "bird")),
        ((0.25, 0.35, 0.4), 0.7, ("other", None)),
        ((0.1, 0.2, 0.7), 0.5, ("food", None)),
    ],
)
def test_by_picture_a_topic_has_the_probability_of_its_subtopics(probabilities, least, expected) -> None:
    axes = dict(zip(("cat", "owl", "bread"), torch.eye(3), strict=True))
    embedder = SimpleNamespace(scale=1.0, texts=lambda texts: torch.stack([axes[text] for text in texts]))
    classify = PictureClassifier(embedder, TWO_LEVELS.model_copy(update={"min_probability": least}))
    verdict = classify(torch.tensor(probabilities).log())
    assert (verdict.topic, verdict.subtopic) == expected
    assert verdict.probability == pytest.approx(max(sum(probabilities[:2]), probabilities[2]))
