"""The search of a whole table for forgotten images finds what the matching of single rows finds."""

import numpy as np
import pyarrow as pa
from PIL import ImageOps
from tests.copied_images import make_image

from nextscale.jobs.curate.forgotten import SCHEMA, ForgottenImages
from nextscale.jobs.curate.pictures.looks import mirror_signature
from nextscale.jobs.curate.pictures.measures import compute_signature


def test_a_table_is_searched_by_id_checksum_and_looks():
    random = np.random.default_rng(0)
    rows = [
        {
            "sample_id": number,
            "sha256": f"{number:064x}",
            "perceptual_hash": int(random.integers(2**64, dtype=np.uint64)),
            "colours": random.bytes(192),
            "luminance": random.bytes(1024),
        }
        for number in range(50)
    ]
    gone, looks = rows[0], {name: rows[0][name] for name in ("colours", "luminance")}
    rows[1]["sha256"] = gone["sha256"]
    rows[2] |= looks | {"perceptual_hash": gone["perceptual_hash"] ^ 0xFFF}
    rows[3] |= mirror_signature(gone)
    rows[4] |= looks | {"perceptual_hash": gone["perceptual_hash"] ^ 0x1FFF}  # This is one bit too far.
    rows[5]["perceptual_hash"] = gone["perceptual_hash"]
    rows[6] |= dict.fromkeys(("perceptual_hash", "colours", "luminance"))
    images = ForgottenImages(pa.Table.from_pylist([gone, {"sample_id": 7}], SCHEMA))
    found = images.select_images(pa.Table.from_pylist(rows, SCHEMA))
    assert found == [row["sample_id"] for row in rows if images.has(row)] == [0, 1, 2, 3, 7]
    assert images.select_images(SCHEMA.empty_table()) == []


def test_slight_crops_of_a_forgotten_photo_are_recognised():
    photo = make_image(0)
    crops = [
        photo.crop(box) for box in ((4, 3, 188, 141), (10, 7, 182, 137), (0, 0, 192, 130), (17, 0, 186, 144))
    ]
    copies = [*crops, ImageOps.mirror(crops[1])]
    others = [*map(make_image, range(1, 9)), ImageOps.grayscale(crops[1]).convert("RGB")]
    gone, *rows = (
        compute_signature(one) | {"sample_id": number, "sha256": f"{number:064x}"}
        for number, one in enumerate([photo, *copies, *others])
    )
    images = ForgottenImages(pa.Table.from_pylist([gone], SCHEMA))
    found = images.select_images(pa.Table.from_pylist(rows, SCHEMA))
    assert found == [row["sample_id"] for row in rows if images.has(row)] == [1, 2, 3, 4, 5]
