"""`builtin:language` with planted texts; the foreign ones were written for this test."""

import pytest

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.scores.builtin_settings import Language
from nextscale.jobs.curate.scores.language import Identifier

FOREIGN = {
    "de": "Ein kleiner Hund läuft über die Wiese.",
    "fr": "Un chat noir dort sur le canapé du salon.",
    "es": "Una niña juega con su perro en la playa.",
    "ru": "Старый дом стоит на берегу реки.",
    "ja": "公園で遊んでいる子供たち",
    "zh": "一只小猫在沙发上睡觉，这是我们家的猫。",
}
ENGLISH = [
    "A tractor wheel.",
    "Hello China",
    "MY FRIEND IS A BIRD",
    "A quetzal.",
    "a red circle",
    "Euro sign.",
]


BORROWED = [
    "Chicken tikka masala, naan, basmati rice",
    "Gnocchi al pesto, parmigiano reggiano",
    "Salmon nigiri, tuna sashimi, miso soup",
    "Chili con carne, tortilla chips",
    "Acer palmatum dissectum atropurpureum",
    "Alfa Romeo Giulia Quadrifoglio",
    "Reykjavik, Iceland, Hallgrímskirkja",
    "Oaxaca, Dia de los Muertos parade",
    "Rothenburg ob der Tauber, Bavaria",
    "anime, manga, kawaii, chibi, sakura",
    "Sushi (寿司) platter with wasabi",
]
SHORT_FOREIGN = [
    "Zwei Kinder spielen im Garten",
    "Hähnchen, Reis, Gemüse und Soße",
    "Una Mujer Con Un Vestido Rojo",
    "Un chien sur la plage",
    "Gatto nero che dorme",
    "Um cachorro na praia",
    "Koira juoksee rannalla",
    "Mobil merah di depan rumah",
    "Закат",
    "红色汽车",
]


def kept(texts, *allow):
    return [score >= Language.limits().min for score, _ in Identifier(allow)(texts)]


def test_foreign_captions_are_rejected_and_named_in_any_case():
    texts = [*FOREIGN.values(), *map(str.upper, FOREIGN.values())]
    assert not any(kept(texts, "en"))
    assert all(kept(texts, *FOREIGN))
    assert [label for _, label in Identifier(["en"])(texts[:2])] == ["de", "fr"]


def test_short_captions_and_those_without_a_language_are_kept():
    assert all(kept([*ENGLISH, "", "1920 x 1080", "🙂", "IMG_0042.JPG"], "en"))
    assert kept(["A tractor with a large wheel in the field."], "zh") == [False]


def test_borrowed_words_are_no_evidence_of_another_language_but_grammar_and_script_are():
    assert all(kept([*BORROWED, "chicken tikka masala naan basmati rice"], "en"))
    assert not any(kept(SHORT_FOREIGN, "en"))
    assert kept(["Chicken, rice, green beans, gravy"], "zh", "ru") == [False]
    assert kept(["A woman with a dog on the beach", SHORT_FOREIGN[0]], "de") == [False, True]


def test_a_long_text_is_not_judged_by_its_opening():
    opening, body = "This page is only available in German. " * 13, f"{FOREIGN['de']}\n" * 5000
    assert kept([opening, opening + body], "en") == [True, False]


def test_an_unknown_code_lists_the_known_ones():
    with pytest.raises(UserError, match=r"unknown language 'eng'.* en, "):
        Identifier(["eng"])
