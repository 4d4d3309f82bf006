"""Credentials that expire during a run end it; the same command then gives the whole catalogue."""

import io
import json
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.stand_in_stores import stand_in_stores


@pytest.mark.chaos
def test_the_second_run_gives_the_catalogue_of_a_healthy_store(nextscale, monkeypatch):
    def run(home):
        stores.requests = 0
        source = "sources.text={kind: megamath, uri: s3://s3/texts}"
        return nextscale(
            "run", "--recipe=folder", "--set", source, "--select=text/scored", "--home", home, "--json"
        )

    def catalogue(done):
        assert done.returncode == 0, done.stderr
        return Path(json.loads(done.stdout)["assets"][-1]["folder"], "data/catalogue.parquet").read_bytes()

    with stand_in_stores(monkeypatch) as stores:
        for file in range(4):
            texts = [f"Text {row} of file {file}." for row in range(250)]
            pq.write_table(pa.table({"text": texts}), buffer := io.BytesIO(), row_group_size=25)
            stores.objects[f"texts/{file}.parquet"] = buffer.getvalue()
        healthy = catalogue(run("healthy"))
        assert pq.read_table(io.BytesIO(healthy))["status"].to_pylist() == ["kept"] * 1000
        # The last request for a file only checks its version, so the fault must start before the last read.
        stores.fault, stores.failing = "expired", stores.requests // 2
        failed = run("home")
        assert failed.returncode == 1
        assert "the credentials have expired" in failed.stderr.splitlines()[-1]
        stores.fault = None
        assert catalogue(run("home")) == healthy
