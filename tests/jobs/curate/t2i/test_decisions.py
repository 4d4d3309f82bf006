import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.infra.outputs.catalogue import count_rows
from nextscale.jobs.curate.pictures.decisions import decide
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates, Filters

GOOD = {
    "sample_id": 1,
    "source": "a#1",
    "sha256": "00",
    "width": 100,
    "height": 100,
    "bytes": 1000,
    "caption": "a cat",
    "entropy": 5.0,
    "sharpness": 50.0,
    "contrast": 50.0,
    "colourfulness": 50.0,
    "border": 0.0,
    "frame": 0.0,
    "perceptual_hash": 0,
    "colours": bytes(192),
    "luminance": bytes(1024),
}


def decided(rows: list[dict[str, object]]) -> list[dict[str, object]]:
    table = pa.Table.from_pylist(rows, schema=SCORES_SCHEMA)
    return list(decide(table, Filters(), Duplicates(), Captions()).to_pylist())


def reason(**scores: object) -> object:
    return decided([GOOD | scores])[0]["reason"]


def test_limits_are_inclusive() -> None:
    assert reason() is None
    assert (reason(width=64), reason(width=63)) == (None, "small")
    assert (reason(width=400), reason(width=401)) == (None, "aspect")
    assert (reason(entropy=1.0), reason(entropy=0.99)) == (None, "solid")
    assert (reason(sharpness=5.0), reason(sharpness=4.9)) == (None, "blurred")
    assert (reason(border=0.4), reason(border=0.41)) == (None, "border")
    assert (reason(frame=0.05), reason(frame=0.06)) == (None, "frame")


def test_the_first_reason_wins() -> None:
    assert reason(width=10, entropy=0.0, border=1.0) == "small"
    assert reason(entropy=0.0, sharpness=0.0, border=1.0) == "solid"
    assert reason(border=1.0, frame=1.0) == "border"


def test_of_images_with_one_caption_the_first_that_passes_is_kept():
    rows = [
        GOOD
        | {"sample_id": n, "sha256": str(n), "perceptual_hash": 0xFFFF << 16 * n, "detail": "shares a.txt"}
        for n in range(3)
    ]
    found = decided([rows[0] | {"width": 10}, *rows[1:]])
    assert [(row["reason"], row["duplicate_of"]) for row in found] == [
        ("small", None),
        (None, None),
        ("duplicate_key", 1),
    ]
    assert [row["reason"] for row in decided([row | {"detail": None} for row in rows])] == [None] * 3


def test_a_rejected_picture_never_stands_for_a_kept_one() -> None:
    rows = [GOOD | {"width": 10}, GOOD | {"source": "a#2", "sample_id": 3}]
    assert [row["reason"] for row in decided(rows)] == ["small", None]


@pytest.mark.parametrize("sha256", ["00", "11"])
@pytest.mark.parametrize(
    "worse",
    [
        {"caption": None, "width": 300},
        {"caption": "  "},
        {"caption": "ab"},
        {"caption": None, "caption_problem": "caption_not_utf8"},
        {"width": 99, "bytes": 5000},
        {"bytes": 999},
    ],
)
def test_the_copy_of_most_use_stays(worse: dict[str, object], sha256: str) -> None:
    rows = [
        GOOD | worse,
        GOOD | {"source": "a#2", "sample_id": 2, "sha256": sha256},
        GOOD | {"source": "a#3"},
    ]
    first, best, last = decided(rows)
    assert (first["status"], best["status"], last["status"]) == ("rejected", "kept", "rejected")
    assert first["duplicate_of"] == last["duplicate_of"] == 2


def test_where_a_model_writes_the_captions_the_largest_copy_stays() -> None:
    rows = [GOOD, GOOD | {"source": "a#2", "sample_id": 2, "caption": None, "width": 200}]
    table = pa.Table.from_pylist(rows, schema=SCORES_SCHEMA)
    assert decide(table, Filters(), Duplicates(), None)["status"].to_pylist() == ["rejected", "kept"]


def test_details_say_value_and_limit() -> None:
    assert decided([GOOD | {"width": 10}])[0]["detail"] == "10, the limit is 64"


RECORDS = st.fixed_dictionaries(
    {
        "width": st.integers(1, 300),
        "height": st.integers(1, 300),
        "entropy": st.floats(0, 8),
        "sharpness": st.floats(0, 100),
        "border": st.floats(0, 1),
        "frame": st.floats(0, 0.2),
        "perceptual_hash": st.sampled_from([0, 1, 3, 2**64 - 1]),
        "sha256": st.sampled_from(["00", "11", "22"]),
    }
).map(lambda scores: GOOD | scores)


@pytest.mark.integration
@given(st.lists(RECORDS, max_size=20))
def test_every_record_is_kept_or_rejected_for_a_reason(records: list[dict[str, object]]) -> None:
    rows = [record | {"source": f"a#{n:03d}", "sample_id": n} for n, record in enumerate(records)]
    table = decide(pa.Table.from_pylist(rows, schema=SCORES_SCHEMA), Filters(), Duplicates(), Captions())
    counts = count_rows(table)
    assert counts.total == len(rows)
    kept = {row["sample_id"] for row in table.to_pylist() if row["status"] == "kept"}
    firsts = {row["duplicate_of"] for row in table.to_pylist() if row["duplicate_of"] is not None}
    assert counts.kept == len(kept)
    assert firsts <= kept
