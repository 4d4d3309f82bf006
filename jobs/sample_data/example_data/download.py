"""Download a published dataset into a local folder."""

from __future__ import annotations

import hashlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nextscale.infra.files import storage
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.ingest.fetch.files import download_file
from nextscale.jobs.sample_data.example_data.datasets import Dataset
from nextscale.jobs.sample_data.example_data.selection import MAX_FILE_BYTES

_CONNECTIONS = 4


def download_dataset(dataset: Dataset, work: Path, report: Reporter) -> Path:
    """Download a dataset below the folder `work`, and return the folder with its files.

    A later call with the same `work` reuses whatever has been downloaded.

    Raises:
        UserError: a download failed. The files that had not been started are then not requested.
    """

    def download(url: str) -> Path:
        path = work / hashlib.sha256(url.encode()).hexdigest()[:16]
        download_file(url, path, MAX_FILE_BYTES, SilentReporter(), dataset.is_private)
        return path

    target = work / "dataset"
    storage.remove(str(target))
    target.mkdir(parents=True)
    report.log(f"downloading {len(dataset.files)} files from {dataset.list_origins()[0]}")
    pool = ThreadPoolExecutor(_CONNECTIONS)
    try:
        paths = pool.map(download, dataset.files.values())
        for done, (name, path) in enumerate(zip(dataset.files, paths, strict=True), 1):
            storage.publish_bytes(str(target / name), path.read_bytes())
            report.progress(done, len(dataset.files), "files")
    finally:
        pool.shutdown(cancel_futures=True)
    return target
