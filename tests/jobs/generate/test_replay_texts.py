"""Where a sampled replay text ends."""

import pytest

from nextscale.jobs.generate.replay.texts import decode_sample
from nextscale.model.text import load_text_tokenizer

TEXT = load_text_tokenizer()


@pytest.mark.parametrize(
    ("sample", "cut"),
    [
        ("It rains. Take a coat! And then", "It rains. Take a coat!"),
        ("Do this.\n1. Wash it\n2. Dry", "Do this."),
        ("Pi is 3.14 or so", "Pi is 3.14 or so"),
        ("\u4e0b\u96e8\u4e86\u3002\u5e26", "\u4e0b\u96e8\u4e86\u3002"),
    ],
)
def test_only_a_sample_that_reaches_the_limit_is_cut_after_a_sentence(sample, cut):
    ids = TEXT.encode(sample)
    assert decode_sample(TEXT, ids, len(ids)) == cut
    assert decode_sample(TEXT, ids, len(ids) + 1) == sample


def test_a_second_end_token_ends_the_text_instead_of_joining_two_documents():
    ids = [*TEXT.encode("One. Two"), *TEXT.markers.begin, *TEXT.encode("Another text. It")]
    assert decode_sample(TEXT, ids, len(ids)) == "One. Two"
