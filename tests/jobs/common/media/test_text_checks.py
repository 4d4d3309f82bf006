"""The checks of one text: faults are cut or rejected, and texts that only resemble them stay."""

import random
from itertools import chain

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nextscale.jobs.common.media.text_checks import check_text
from nextscale.jobs.common.media.text_checks.results import REASONS

DOG = "A dog runs along the beach."

REJECTED = {
    "refusal": [
        "I'm sorry, I can't help with that.",
        "Describing this content isn't something I can do.",
        "This request was blocked by the content policy.",
        "Lo siento, no puedo ayudar con eso.",
        "抱歉，我无法描述这张图片。",
        '"I cannot describe this image."',
    ],
    "no_image": [
        "There is no image attached to your message. Could you send it again?",
        "It looks like you forgot to include the picture, so I have nothing to describe.",
        "I don't see an image in our conversation.",
        "Ich sehe kein Bild.",
    ],
    "error_message": [
        "Error code: 429 - {'error': {'message': 'Too many requests in one minute.'}}",
        "502 Bad Gateway",
        "RuntimeError: shape mismatch in layer 3",
        "CUDA out of memory. Tried to allocate 2.00 GiB",
        '{"detail": "Not Found"}',
    ],
    "placeholder": ["[object Object]", "{caption}", "N/A"],
    "markers": ["<|im_end|>", "<think>The user wants a caption, so"],
    "repetition": ["dog " * 40],
}

CLEANED = [
    (f"Sure! Here is a description of the image: {DOG} Let me know if you need more.", DOG, "chatter"),
    (f"Okay, the user wants me to describe this picture. {DOG}", DOG, "chatter"),
    (f"{DOG} Would you like a longer version?", DOG, "chatter"),
    (f"<think>A caption is wanted.</think> {DOG}", DOG, "markers"),
    (f'```json {{"caption": "{DOG}"}} ```', DOG, "markers"),
    (f"**Caption:** {DOG}<|im_end|>", DOG, "markers"),
    ("<img><|image_1|></img> Make it black and white.", "Make it black and white.", "markers"),
    ("Turn <img><|image_1|></img> black and white.", "Turn the image black and white.", "markers"),
    ("Put <|image_1|> into <|image_2|>.", "Put image 1 into image 2.", "markers"),
    ("Two boats lie at a pier" + "!" * 120, "Two boats lie at a pier!", "repetition"),
    ("木桌上放着一碗青苹果，" + "旁边有一个杯子" * 25, "木桌上放着一碗青苹果，旁边有一个杯子", "repetition"),
    (f"It rains. {DOG} {DOG} {DOG} A dog ru", f"It rains. {DOG}", "repetition"),
    ("A man with " + "a hat, " * 9 + "and a dog.", "A man with a hat, and a dog.", "repetition"),
]

GOOD = [
    'A shop door with a sign that reads "Sorry, we are closed".',
    'A yellow note on a fridge that says "Let me know if you need milk".',
    "A wooden frame on a white wall, with no image in it.",
    'A red shop front with a sign that reads "欢迎光临，今日新鲜水果半价" above crates of oranges.',
    "Rows and rows and rows of very, very small tulips under a grey sky.",
    'A poster with the words "SALE!!!" and "1000000 prizes" in black letters.',
    "街上人来人往，家家户户门前挂着红红的灯笼，孩子们高高兴兴地跑来跑去。",
    "Sorry We're Closed sign on the door of a bakery",
    "Error 404 page on the screen of a laptop",
    "404 Main Street at night",
    "Trial and error: a first loaf of bread",
    "A soldier of World War I beside the I-95.",
    "I bambini giocano nel parco.",
    "Make the image black and white, in the style of <sks>.",
]

GOOD_FROM_PEOPLE = [
    "I can't believe how much snow fell on our garden",
    "Can you please remove the man from my photo?",
    "a bowl of 担担面 on a wooden table",
    "🌅🌊",
]


@pytest.mark.parametrize("by_model", [False, True])
def test_a_fault_is_rejected_or_cleaned_whoever_wrote_it(by_model):
    for reason, texts in REJECTED.items():
        assert [check_text(text, by_model) for text in texts] == [(None, reason, None)] * len(texts)
    for text, cleaned, reason in CLEANED:
        assert check_text(text, by_model) == (cleaned, reason, None)


def test_texts_that_only_resemble_a_fault_stay():
    for text in GOOD:
        assert check_text(text, by_model=True) == (text, None, None)
    for text in GOOD + GOOD_FROM_PEOPLE:
        assert check_text(text) == (text, None, None)


@pytest.mark.parametrize(
    ("text", "reason", "left"),
    [
        ("A cat sits on a wall, and behind it 有一棵开满白花的树，阳光从左边照过来。", "script_change", None),
        (f"{DOG} Позади неё растёт большое дерево.", "script_change", DOG),
        ("I can't see his face, can you help me brighten the picture?", "refusal", None),
        ("IMG_2041.JPG", "placeholder", None),
        ("A caf\u00c3\u00a9 in Paris", "garbled", None),
        ("A dog, " + ", ".join(map(str, range(30))), "repetition", None),
    ],
)
def test_a_person_gets_the_benefit_of_a_doubt_that_a_model_does_not(text, reason, left):
    assert check_text(text) == (text, None, reason)
    assert check_text(text, by_model=True) == (left, reason, None)


def test_a_dialogue_may_chat_decline_and_contain_tables():
    table = "| name | size |\n|" + "-" * 300 + "|\n```json\n{}\n```"
    for text in ("Sure! It is a robin. Let me know if you need more.", "None", table):
        assert check_text(text, purpose="reply") == (text, None, None)
    refusal = REJECTED["refusal"][0]
    assert check_text(refusal, purpose="reply") == (refusal, None, "refusal")
    assert check_text(REJECTED["error_message"][0], purpose="reply").text is None


@pytest.mark.parametrize("purpose", ["instruction", "reply"])
@pytest.mark.parametrize(
    "text",
    [
        "<ref>the tail</ref><box>[[120, 80, 410, 390]]</box>",
        "<think>One is left, two are right.</think><answer>3</answer>",
        "<table>" + "<tr><td></td><td></td><td></td></tr>" * 12 + "</table>",
        "| a | b |\n" + "| no | no |\n" * 40,
        "    if a:  # USER: [CLS]\n        b()\n```\n",
        '{"colour": "red"}',
        "It costs <s>5</s>",
        "[image](a.png) has <|im_end|> in it.",
        "Sure! Here is the description: a dog. Make it blue.",
    ],
)
def test_a_users_instruction_or_reply_loses_only_a_stray_end_marker(text, purpose):
    assert check_text(text, purpose=purpose)[:2] == (text, None)
    assert check_text(f"{text}<|im_end|>\n<eos>", purpose=purpose)[:2] == (text.rstrip(), "markers")


def test_a_users_instruction_loses_its_placeholders_and_a_loop_is_rejected_whole():
    placed = "<img><|image_1|></img> Write  this on <|image_1|> twice."
    assert check_text(placed, purpose="instruction").text == "Write  this on the image twice."
    loop = f"It rains. {f'{DOG} ' * 12}"
    assert check_text(loop, purpose="reply") == (None, "repetition", None)
    assert check_text(f"{loop}The end.", purpose="reply") == (f"{loop}The end.", None, "repetition")
    assert check_text(loop, by_model=True, purpose="reply").text == f"It rains. {DOG}"


PIECES = [*GOOD, *(text for text, *_ in CLEANED), *chain(*REJECTED.values()), '"', "'", "\n", " ", ":", ""]


@settings(max_examples=300, derandomize=True, deadline=None)
@given(
    st.lists(st.sampled_from(PIECES) | st.text(max_size=5), min_size=1, max_size=4).map("".join),
    st.booleans(),
    st.sampled_from(["description", "instruction", "reply"]),
)
def test_no_text_changes_without_a_reason(text, by_model, purpose):
    checked = check_text(text, by_model, purpose)
    assert (checked.text != text) == (checked.reason is not None)
    assert {checked.reason, checked.doubt} <= {None, *REASONS}


@pytest.mark.integration
@pytest.mark.parametrize("piece", ["a", '"a ', "I can't. ", "<|", " ", "' a", "(我", "x <|image_1|> ", None])
def test_a_text_of_a_megabyte_is_checked(piece):
    """A quadratic step would take hours here, and so exceed the time limit of every test."""
    rng = random.Random(0)
    text = (
        piece * (10**6 // len(piece)) if piece else " ".join(f"I say {rng.random()}." for _ in range(40_000))
    )
    checked = check_text(f"{DOG} {text}", by_model=True)
    assert checked.text is None or checked.text.startswith(DOG)
