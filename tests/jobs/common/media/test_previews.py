"""The preview in a RAW file is not taken for its photo."""

import io
import struct
from contextlib import suppress

import pytest
from PIL import Image

from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.common.media.previews import refuse_preview
from nextscale.jobs.curate.pictures.measures import score_row
from nextscale.jobs.ingest.sources import Record


def make_raw(order="<", side=64, is_flagged=True, is_chained=False):
    """Return a TIFF with a preview of 16 pixels, and the directory of a sensor with `side` pixels."""

    def directory(tags, following=0):
        entries = b"".join(
            struct.pack(f"{order}HHII", tag, 4, 1, value) for tag, value in sorted(tags.items())
        )
        return struct.pack(f"{order}H", len(tags)) + entries + struct.pack(f"{order}I", following)

    tags = {254: is_flagged, 256: 16, 257: 16, 258: 8, 259: 1, 262: 1, 273: 8, 278: 16, 279: 256}
    first = directory(tags, 512) if is_chained else directory(tags | {330: 512})
    head = (b"II" if order == "<" else b"MM") + struct.pack(f"{order}HI", 42, 264) + bytes(range(256))
    return (head + first).ljust(512) + directory({256: side, 257: side, 262: 32803})


def reason_of(data):
    return score_row(Record("a", data), "0", 10**6, 10**6)["reason"]


@pytest.mark.parametrize(
    "data",
    [make_raw(), make_raw(">"), make_raw(is_flagged=False, is_chained=True), make_raw()[:500]],
    ids=["dng", "nef", "chained", "cut off"],
)
def test_a_small_preview_is_rejected_although_it_decodes(data):
    assert decode(data).size == (16, 16)
    assert reason_of(data) == "unsupported_format"


def test_a_preview_of_full_size_and_a_small_first_page_are_kept():
    Image.new("L", (16, 16)).save(pages := io.BytesIO(), "TIFF", append_images=[Image.new("L", (64, 64))])
    assert reason_of(pages.getvalue()) is reason_of(make_raw(side=17)) is None


def test_damaged_directories_cause_no_other_error():
    data = make_raw()
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + b"\xff" + data[at + 1 :]):
            with suppress(DecodeError):
                refuse_preview(damaged)
