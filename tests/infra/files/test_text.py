import random

import pytest

from nextscale.infra.files.text import decode_file, decode_text, split_lines

WESTERN = [
    "a child’s café table",
    "café",
    "“Déjà vu” – à la carte…",
    "Größe: 20 µm, 3 m², 25 °C, ½ price, £5 or 6 €",
    "¿Dónde está el niño? ¡Aquí!",
    "São João, coração",
    "smørrebrød på bordet",
    "Zoë Müller-Peña in Curaçao",
    "ÉTÉ À PARIS",
    "un cœur « créé » par l’été",
    "Nike® shoes, Coca-Cola™ © 2020",
    "1920×1080 • naïve art",
]
OTHERS = {
    "cp1250": ["Příliš žluťoučký kůň úpěl ďábelské ódy", "Zażółć gęślą jaźń", "mały żółty ptak na gałęzi"],
    "cp1254": ["Kırmızı bir uçurtma gökyüzünde süzülüyor", "ışıklı bir şehir"],
    "cp1251": [
        "кот",
        "рыжий кот спит на подоконнике, а за окном идёт снег и дети играют во дворе старого дома",
    ],
    "koi8_r": [
        "кот на стене",
        "рыжий кот спит на подоконнике, а за окном идет снег и дети играют во дворе дома",
    ],
    "cp1253": [
        "μια γάτα",
        "μια γάτα κοιμάται στο παράθυρο και τα παιδιά παίζουν στην αυλή του παλιού σπιτιού",
    ],
    "cp932": ["猫", "赤い凧が野原の上を飛んでいます。子供たちはそれを見て、楽しそうに笑っています。"],
    "gbk": ["红色的猫", "一只红色的风筝在田野上飞，孩子们在下面看着它，大家都很高兴，天气也很好。"],
    "big5": ["一隻貓", "一隻紅色的風箏在田野上飛，孩子們在下面看著它，大家都很高興，天氣也很好。"],
    "euc_kr": ["고양이", "빨간 연이 들판 위를 날고 있고 아이들은 그 아래에서 즐겁게 웃으며 놀고 있습니다"],
    "mac_roman": ["a child’s café table", "schön grün", "à la crème", "el niño"],
}


def read(data):
    try:
        return decode_file(data)
    except UnicodeDecodeError:
        return None


@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_unicode_is_read_with_or_without_a_mark(codec):
    text = "a café by the 海\r\nand a kite"
    assert decode_text(text.encode(codec)) == decode_file(text.encode(codec)) == text


def as_table(texts):
    return "file,caption\n" + "".join(f"images/{n}.jpg,{text}\n" for n, text in enumerate(texts))


@pytest.mark.parametrize(("codec", "texts"), [("cp1252", WESTERN), *OTHERS.items()])
def test_a_table_is_read_in_its_code_page(codec, texts):
    data = as_table(texts).encode(codec)
    assert decode_file(data) == as_table(texts)
    with pytest.raises(UnicodeDecodeError):
        decode_text(data)


@pytest.mark.parametrize("word", ["naïve", "café", "½", "£5", "piñata", "dog’s", "20°", "m²", "façade"])
def test_english_captions_with_one_letter_of_windows_1252_are_read(word):
    text = as_table(["a dog on the grass", f"a photo of a {word} thing on the table", "two red cars"])
    assert decode_file(text.encode("cp1252")) == text


def test_lines_of_one_file_may_differ_in_encoding():
    assert decode_file("海\n".encode() + "a café\n".encode("cp1252")) == "海\na café\n"


def test_damaged_utf8_is_not_taken_for_a_code_page():
    with pytest.raises(UnicodeDecodeError) as refusal:
        decode_file(b"a cat\n" + "a café “by".encode()[:-3])
    assert refusal.value.start == 6


def test_random_bytes_are_no_text():
    rng = random.Random(0)
    assert {read(rng.randbytes(200)) for _ in range(30)} == {None}


def test_lines_end_as_on_any_system_and_nowhere_else():
    assert split_lines("a\nb\r\nc\rd\r\r\ne\u2028f\x85g") == ["a", "b", "c", "d", "e\u2028f\x85g"]
