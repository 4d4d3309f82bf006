"""The warning about sidecars that are not valid JSON."""

import pyarrow as pa
import pytest
from ingest.sources.listed_files import put, read_all

from nextscale.assets.checks import Published
from nextscale.assets.checks.sidecars import SIDECARS_READ
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import FolderSource


@pytest.mark.parametrize(
    ("sidecar", "is_valid"), [('{"caption": "a kite"}', True), ('{"caption": "a k', False)]
)
def test_a_sidecar_that_is_not_json_is_counted(tmp_path, sidecar, is_valid):
    put(
        tmp_path / "in",
        {"a.png": "0", "a.json": sidecar, "b.png": "1", "b.json": '{"note": "unreadable_metadata"}'},
    )
    records = read_all(read_pictures, FolderSource(uri=str(tmp_path / "in")), 100)
    table = pa.Table.from_pylist([{"source": one.source, "metadata": one.metadata} for one in records])
    entry = Output(str(tmp_path)).publish_table("data/catalogue.parquet", table)
    manifest = Manifest(asset="t2i/scored", partition="d", fingerprint="f", files=(entry,), counts=Counts())
    verdict = SIDECARS_READ.run(Published(str(tmp_path), manifest, {}, None))
    assert verdict.passed == is_valid
    assert verdict.why.startswith("1 of 2 records") != is_valid
