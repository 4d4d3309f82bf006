"""Prepare the thumbnails and embeddings of `bench.curation.copy_search`.

The images are the scorecard's cases for copies, followed by tiles of other photos. If the photos have too few
tiles, the tiles are used again upside down, which makes no copies. Flat graphics are left out.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import islice
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image, ImageOps

from bench.curation.updates import cut_tiles
from bench.scorecard.copies import plant_cases
from bench.scorecard.scoring import Setup
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.pictures.altered_copies import MIN_ENTROPY
from nextscale.jobs.curate.pictures.measures import measure
from nextscale.model.images.encoding import encode_image

IMAGES, EMBEDDED = 200_000, 20_000
ENCODER, SIDE = "facebook/dinov2-small", 56


def prepare(data: Path, photos: Path, work: Path) -> None:
    """Write `cases.json`, `thumbnails.parquet` and `embeddings.npy` into `work`, unless they exist."""
    work.mkdir(parents=True, exist_ok=True)
    if not (work / "thumbnails.parquet").exists():
        cases = plant_cases(Setup(data, "reported", {}, work, None), work / "images")
        (work / "cases.json").write_text(json.dumps(list(map(asdict, cases))), encoding="utf-8")
        files = [measure(decode((work / "images" / one.name).read_bytes()))["thumbnail"] for one in cases]
        files += islice(_encode_tiles(photos), IMAGES - len(files))
        if len(files) < IMAGES:
            raise SystemExit(f"{photos} has too few photos")
        pq.write_table(pa.table({"thumbnail": files}), work / "thumbnails.parquet")
    if not (work / "embeddings.npy").exists():
        files = pq.read_table(work / "thumbnails.parquet")["thumbnail"][:EMBEDDED].to_pylist()
        np.save(work / "embeddings.npy", _embed(map(decode, files)))


def _encode_tiles(photos: Path) -> Iterator[bytes]:
    for turn in (Image.Image.copy, ImageOps.flip):
        with suppress(SystemExit):
            for tile, _ in cut_tiles(photos):
                if tile.convert("L").entropy() >= MIN_ENTROPY:
                    yield encode_image(turn(tile), "JPEG", quality=80)


def _embed(images: Iterator[Image.Image]) -> np.ndarray:
    """Embed the images, and add Gaussian samples with their mean and covariance until there are `IMAGES`."""
    from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder

    real_ND = PublishedEncoder(ENCODER).features(images, SIDE).numpy()
    rng = np.random.default_rng(0)
    sampled_ND = rng.multivariate_normal(real_ND.mean(0), np.cov(real_ND.T), IMAGES - EMBEDDED)
    all_ND = np.concatenate([real_ND, sampled_ND])
    return np.asarray(all_ND / np.linalg.norm(all_ND, axis=1, keepdims=True), np.float16)
