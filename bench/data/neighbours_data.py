"""Write the thumbnail embeddings of a million crops of photos, for `bench.curation.neighbours`.

Each row is a crop of a random photo, with 20% to 50% of its width and height, resized to 32x32 pixels. Every
50th row is instead an altered copy of a random earlier crop. A copy loses up to 5% on each side, and is
compressed as a JPEG of quality 60 before it is resized.

Shapes: N rows, M thumbnails of a batch, H W pixels, P pixels of a thumbnail, B bins, D width of an embedding.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.pictures import copy_candidates as product
from nextscale.jobs.curate.pictures.neighbour_index import LENGTH

Array = npt.NDArray[Any]

COPY_EVERY, SIDE, BATCH = 50, 32, 32


def embed_batch(pixels_MHW3: Array) -> Array:
    """Compute `embed_thumbnail` for a batch of 32x32 thumbnails, which is faster than one at a time."""
    count = len(pixels_MHW3)
    grey_MHW = cv2.cvtColor(pixels_MHW3.reshape(-1, SIDE, 3), cv2.COLOR_RGB2GRAY).reshape(count, SIDE, SIDE)
    spans = []
    for lines_MHW in (grey_MHW, grey_MHW.swapaxes(1, 2)):
        middle_MHW = np.sort(lines_MHW[..., 6:26].astype(np.int32, order="C"))
        busy_MH = (np.abs(middle_MHW - middle_MHW[..., 10:11]) <= 8).sum(axis=2) < 12
        starts_M, margins_M = busy_MH.argmax(axis=1).clip(max=8), busy_MH[:, ::-1].argmax(axis=1).clip(max=8)
        spans.append(map(slice, starts_M.tolist(), (SIDE - margins_M).tolist(), strict=True))
    contents = [
        cv2.resize(one_HW3[rows, columns], (SIDE, SIDE), interpolation=cv2.INTER_AREA)
        for one_HW3, rows, columns in zip(pixels_MHW3, *spans, strict=True)
    ]
    channels = cv2.split(cv2.cvtColor(np.concatenate(contents), cv2.COLOR_RGB2YCrCb))
    light_M1P, red_M1P, blue_M1P = (one.reshape(count, 1, -1).astype(np.float32) / 255 for one in channels)
    weights_P = product._CENTRALITY_P1[:, 0]
    levels_MBP = _spread(light_M1P, 6) * weights_P
    reds_MBP, blues_MBP = _spread(1.6 * red_M1P - 0.3, 7), _spread(1.6 * blue_M1P - 0.3, 7)
    colours_MBB = np.stack([(levels_MBP[:, [at]] * reds_MBP) @ blues_MBP.mT for at in range(6)], axis=1)
    down_MHW, across_MHW = np.gradient(light_M1P.reshape(count, SIDE, SIDE), axis=(1, 2))
    directions_B2 = np.stack([np.cos(product._ANGLES_B), np.sin(product._ANGLES_B)], axis=1)
    slopes_MBP = directions_B2 @ np.stack([across_MHW, down_MHW], axis=1).reshape(count, 2, -1)
    edges_MBB = (product._REGIONS_PB.T * weights_P) @ (slopes_MBP + np.abs(slopes_MBP)).mT
    parts = ((colours_MBB.reshape(count, -1), 0.6), (edges_MBB.reshape(count, -1), 0.4))
    fractions = [weight * part / part.sum(axis=1, keepdims=True).clip(min=1e-9) for part, weight in parts]
    return np.asarray(np.rint(LENGTH * np.sqrt(np.hstack(fractions))), np.int16)


def _spread(values_M1P: Array, bins: int) -> Array:
    distances_MBP = np.abs(values_M1P.clip(0, 1) * (bins - 1) - np.arange(bins, dtype=np.float32)[:, None])
    return np.asarray((1 - distances_MBP).clip(0, 1))


def write_embeddings(folder: Path, work: Path, rows: int) -> dict[str, int]:
    """Write the embeddings and each copy's original, and compare a sample with `embed_thumbnail`."""
    cv2.setNumThreads(1)
    paths = sorted(folder.rglob("*.jpg"))
    photos: list[Any] = [cv2.imread(str(path), cv2.IMREAD_COLOR_RGB) for path in paths]
    random = np.random.default_rng(0)
    photos_N, sizes_N2 = random.integers(len(photos), size=rows), random.uniform(0.2, 0.5, (rows, 2))
    corners_N2 = random.random((rows, 2)) * (1 - sizes_N2)
    boxes_N4, originals_N = np.hstack([corners_N2, corners_N2 + sizes_N2]), np.full(rows, -1)
    for row in range(COPY_EVERY - 1, rows, COPY_EVERY):
        first = int(random.integers(row))
        first -= int(originals_N[first] >= 0)
        trims_4 = random.uniform(0, 0.05, 4) * np.r_[sizes_N2[first], -sizes_N2[first]]
        originals_N[row], photos_N[row], boxes_N4[row] = first, photos_N[first], boxes_N4[first] + trims_4
    boxes_N4 = np.rint(boxes_N4 * np.array([one.shape[:2] * 2 for one in photos])[photos_N]).astype(int)

    def cut(row: int) -> Array:
        top, left, bottom, right = boxes_N4[row].tolist()
        crop_HW3 = photos[photos_N[row]][top:bottom, left:right]
        if originals_N[row] >= 0:
            jpeg = cv2.imencode(".jpg", crop_HW3[..., ::-1], [cv2.IMWRITE_JPEG_QUALITY, 60])[1]
            crop_HW3 = cv2.imdecode(jpeg, cv2.IMREAD_COLOR_RGB)
        return np.asarray(cv2.resize(crop_HW3, (SIDE, SIDE)))

    vectors_ND = np.empty((rows, product.WIDTH), np.int16)
    for at in range(0, rows, BATCH):
        vectors_ND[at : at + BATCH] = embed_batch(
            np.stack([cut(row) for row in range(rows)[at : at + BATCH]])
        )
    checked = random.choice(rows, 2000, replace=False).tolist()
    errors_MD = np.abs(np.stack([product.embed_thumbnail(cut(row)) for row in checked]) - vectors_ND[checked])
    if errors_MD.max() > 1:
        raise ValueError("`embed_batch` differs from `embed_thumbnail` by more than rounding.")
    work.mkdir(parents=True, exist_ok=True)
    np.save(work / "vectors.npy", vectors_ND)
    np.save(work / "originals.npy", originals_N)
    return {"photos": len(photos), "checked": len(checked), "identical": int((~errors_MD.any(axis=1)).sum())}
