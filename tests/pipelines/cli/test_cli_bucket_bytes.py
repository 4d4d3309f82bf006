"""Count the bytes that a first run and a correction move in a bucket."""

import os

import pytest
from tests.flaky_s3 import flaky
from tests.pipelines.test_image_sharing import PACKS, list_photo_files

from nextscale.assets.home.images.references import list_indexed_tars
from nextscale.infra.files import storage
from nextscale.jobs.common.formats.curated_tars import iter_documents
from nextscale.jobs.common.formats.tar_index import pack_files
from nextscale.jobs.curate.documents import caption_of


@pytest.mark.integration
def test_a_first_run_reads_three_times_and_a_correction_moves_little(
    nextscale, s3_root, s3_server, tmp_path, monkeypatch
):
    storage.publish_bytes(f"{s3_root}/photos/0.tar", dataset := pack_files(list_photo_files(range(200))))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "fix.csv").write_text("record,text\n0.tar#005.jpg,in the rain\n")

    direct = os.environ["AWS_ENDPOINT_URL"]

    def count(*arguments):
        with flaky(s3_server, faults={}) as proxy:
            monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.address)
            done = nextscale(*arguments, "--home", f"{s3_root}/home")
        monkeypatch.setenv("AWS_ENDPOINT_URL", direct)
        assert done.returncode == 0, done.stderr
        return proxy.sent / len(dataset), proxy.received / len(dataset)

    source = f"sources.t2i={{kind: webdataset, uri: '{s3_root}/photos'}}"
    read, written = count("run", "--recipe", "finetune", *PACKS, "--set", "replay=null", "--set", source)
    assert 3 <= read <= 4
    assert written >= 1
    count("correct", "fix.csv", "--apply")
    read, written = count("run", *PACKS)
    assert read <= 0.5
    assert written <= 0.1
    documents = (
        one
        for tar in list_indexed_tars(f"{s3_root}/home/curated/t2i/corrected")
        for one in iter_documents(*tar.rsplit("/", 1))
    )
    assert "in the rain" in map(caption_of, documents)
