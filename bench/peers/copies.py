"""Find the duplicates in a folder of images with another tool, and store the pairs as JSON.

    python bench/peers/copies.py TOOL FOLDER OUTPUT

Use a Python in which imagededup, CleanVision and timm are installed. `OUTPUT` gets a list of pairs of file
names for each of the tool's settings.
"""

from __future__ import annotations

import json
import sys
from itertools import combinations
from pathlib import Path
from typing import Any

Pairs = dict[str, list[tuple[str, str]]]


def list_pairs(duplicates: dict[str, list[str]]) -> list[tuple[str, str]]:
    """Convert imagededup's lists of each image's duplicates to pairs."""
    return [(one, other) for one, others in duplicates.items() for other in others if one < other]


def run_phash(folder: str) -> Pairs:
    """Run imagededup's perceptual hash with its default distance of 10 bits."""
    from imagededup.methods import PHash  # type: ignore[import-not-found]

    found = PHash(verbose=False).find_duplicates(folder, num_enc_workers=1, num_dist_workers=1)
    return {"imagededup PHash": list_pairs(found)}


def run_cnn(folder: str) -> Pairs:
    """Run imagededup's CNN with its default cosine of 0.9, and with 0.95, which loses fewer distinct photos.

    The network is imagededup's default, MobileNetV3-Small up to the pooling. Its ImageNet weights are timm's
    instead of torchvision's, so that they come from the Hugging Face Hub.
    """
    import timm
    import torch
    from imagededup.methods import CNN
    from imagededup.utils import CustomModel  # type: ignore[import-not-found]
    from imagededup.utils.models import MobilenetV3  # type: ignore[import-not-found]

    full: Any = timm.create_model("mobilenetv3_small_100.lamb_in1k", pretrained=True)
    model = torch.nn.Sequential(full.conv_stem, full.bn1, full.blocks, full.global_pool, torch.nn.Flatten())
    cnn = CNN(verbose=False, model_config=CustomModel("timm", model.eval(), MobilenetV3.transform))
    encodings = cnn.encode_images(folder)
    return {
        f"imagededup CNN at {limit}": list_pairs(
            cnn.find_duplicates(encoding_map=encodings, min_similarity_threshold=limit, num_sim_workers=1)
        )
        for limit in (0.9, 0.95)
    }


def run_cleanvision(folder: str) -> Pairs:
    """Run CleanVision's checks for exact and near duplicates with their defaults."""
    from cleanvision import Imagelab  # type: ignore[import-not-found]

    kinds = ("exact_duplicates", "near_duplicates")
    lab = Imagelab(data_path=folder, verbose=False)
    lab.find_issues({kind: {} for kind in kinds}, n_jobs=1, verbose=False)
    groups = ([Path(path).name for path in group] for kind in kinds for group in lab.info[kind]["sets"])
    return {"CleanVision": [pair for group in groups for pair in combinations(group, 2)]}


TOOLS = {"phash": run_phash, "cnn": run_cnn, "cleanvision": run_cleanvision}

if __name__ == "__main__":
    tool, images, output = sys.argv[1:]
    Path(output).write_text(json.dumps(TOOLS[tool](images)), encoding="utf-8")
