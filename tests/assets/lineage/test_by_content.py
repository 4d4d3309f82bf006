"""The frames of a forgotten clip are recognised in a shared tar that no output uses."""

import hashlib
import json

import pyarrow as pa

from nextscale.assets.lineage.by_content import Takedowns, list_stored_frames
from nextscale.jobs.common.formats.tar_writer import store_images
from nextscale.jobs.curate.forgotten import SCHEMA


def test_a_stored_document_names_the_frames_of_its_clip(tmp_path):
    files = {}
    for key, clip in (("a", "a.mp4#t=0.000-1.000"), ("b", "b.mp4#t=0.000-1.000")):
        files[f"{key}.0.jpg"] = f"a frame of {clip}".encode()
        files[f"{key}.json"] = json.dumps({"metadata": {"source": clip}}).encode()
    store_images(f"{tmp_path}/shared-images/video-0000", list(files.items()))
    signatures = pa.Table.from_pylist([{"sample_id": 1, "clip": "a.mp4#t=0.000-1.000"}], SCHEMA)
    found = list_stored_frames(str(tmp_path), Takedowns(frozenset(), signatures, frozenset()))
    assert found == {hashlib.sha256(files[name]).digest() for name in ("a.0.jpg", "a.json")}
