"""Sample ids are content: equal content, equal id; anything else, another id."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.infra.outputs.document import (
    Document,
    Family,
    ImageSegment,
    TextSegment,
    format_id,
    parse_id,
    sample_id,
)

parts = st.lists(st.binary(max_size=20), max_size=4)


@given(parts, parts)
def test_ids_are_equal_exactly_when_the_content_is(a: list[bytes], b: list[bytes]) -> None:
    assert (sample_id("t2i", a) == sample_id("t2i", b)) == (a == b)


def test_moving_a_byte_between_parts_changes_the_id() -> None:
    assert sample_id("t2i", [b"ab", b"c"]) != sample_id("t2i", [b"a", b"bc"])


def test_families_have_ids_of_their_own() -> None:
    assert sample_id("t2i", [b"a"]) != sample_id("edit", [b"a"])


def test_the_id_of_known_content_never_changes() -> None:
    assert format_id(sample_id("t2i", [b"a red apple", b"\x89PNG"])) == "101473554af828fc"


@given(st.integers(0, 2**64 - 1))
def test_formatted_ids_read_back(value: int) -> None:
    assert parse_id(format_id(value)) == value


@pytest.mark.parametrize("text", ["", "12", "g" * 16, "0" * 17])
def test_malformed_ids_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"16 hex digits|invalid literal"):
        parse_id(text)


def test_documents_read_back_from_json() -> None:
    image = ImageSegment(member="0.png", width=4, height=3, sha256="ab")
    document = Document(sample_id=7, family="t2i", segments=(TextSegment(text="hi"), image))
    assert Document.model_validate_json(document.model_dump_json()) == document


def made_from(family: Family, pictures: str, **metadata: object) -> tuple[int, ...]:
    """The origins of a document with pictures, each given as a hex digit."""
    images = tuple(ImageSegment(member="0.png", width=4, height=3, sha256=one * 64) for one in pictures)
    return Document(sample_id=7, family=family, segments=images, metadata=metadata).origins


def test_documents_that_share_content_have_a_common_origin() -> None:
    assert made_from("t2i", "a", source="a.png") == (7,)
    assert made_from("understanding", "a", parents=[format_id(7)]) == (7,)
    assert made_from("subject", "ab", group="cat", parents=[format_id(8), format_id(7)]) == (8, 7)
    first, then = made_from("edit", "ab", source="1"), made_from("edit", "bc", source="2")
    assert first[1] == then[0] == made_from("understanding", "b")[0]
    assert len({*first, *then}) == 3
    clips = [
        made_from("video", "ab", source=f"{name}.mp4#t={n}.000-9.000") for name in "xy" for n in range(2)
    ]
    assert clips[0] == clips[1] != clips[2] == clips[3]


def test_a_text_is_its_own_origin() -> None:
    assert Document(sample_id=9, family="text", segments=(TextSegment(text="hi"),)).origins == (9,)
