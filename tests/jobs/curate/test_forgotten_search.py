"""The search of a whole table for forgotten images finds what the matching of single rows finds."""

import numpy as np
import pyarrow as pa

from nextscale.jobs.curate.forgotten import SCHEMA, ForgottenImages
from nextscale.jobs.curate.pictures.looks import mirror_signature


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
