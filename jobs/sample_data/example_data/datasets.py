"""The published datasets that the example data comes from: their addresses, authors and licences.

The shipped model `unified-base` was trained on none of these files, and has not learnt to generate these
kinds of produce. What a run learns from them is therefore new. The model's sampling settings were partly
tuned on them.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import product


@dataclass(frozen=True)
class Dataset:
    """The files that a publisher offers for one kind of example data."""

    files: Mapping[str, str]
    """The address of each file, by the path that it gets below the dataset's folder."""
    credit: str
    """The authors and the licence, as Markdown."""
    is_private: bool = False
    """Whether the dataset's URLs may resolve to loopback or a private network, as a local mirror's do."""

    def list_origins(self) -> list[str]:
        """Return the addresses of the folders that hold the files."""
        return sorted({posixpath.dirname(url) for url in self.files.values()})


_GITHUB = "https://raw.githubusercontent.com"
_GROCERIES = f"{_GITHUB}/marcusklasson/GroceryStoreDataset/fc80ba90f803d79d0383df52c5a4ac5de99ff6fc"
_DREAMBOOTH = f"{_GITHUB}/google/dreambooth/4f887af7970a06fc0cd3adaa1d0b368547d6a1d0/dataset"
_INTEL = f"{_GITHUB}/intel-iot-devkit/sample-videos/57978890822836f2b4743852f04f62fc511757e4"
_OPENCV = f"{_GITHUB}/opencv/opencv/0dd31c3bba49e26298458ce2e18969a31dbd7df8"

PRODUCE = {
    "cucumbers": "Vegetables/Cucumber",
    "garlic": "Vegetables/Garlic",
    "limes": "Fruit/Lime",
    "red peppers": "Vegetables/Pepper/Red-Bell-Pepper",
}
"""The Grocery Store Dataset's folder for each subfolder of the photos."""
_SUBJECTS = ("backpack", "berry_bowl", "can", "cat", "dog", "red_cartoon", "teapot", "vase")
"""The DreamBooth subjects with the smallest files."""


def _list_photos() -> dict[str, str]:
    """Return the addresses of 18 photos of each kind from both of the dataset's large splits."""
    files = {"LICENSE": f"{_GROCERIES}/LICENSE"}
    for (kind, folder), split, number in product(PRODUCE.items(), ("train", "test"), range(1, 19)):
        name = f"{posixpath.basename(folder)}_{number:03}.jpg"
        # The two splits reuse their file names. A name that says `test` would be left out of training.
        files[f"{kind}/{number + 18 * (split == 'test'):02}.jpg"] = (
            f"{_GROCERIES}/dataset/{split}/{folder}/{name}"
        )
    return files


def _list_subjects() -> dict[str, str]:
    """Return the addresses of the first four photos of each subject, and of their credits."""
    names = [f"{subject}/{number:02}.jpg" for subject in _SUBJECTS for number in range(4)]
    return {name: f"{_DREAMBOOTH}/{name}" for name in (*names, "references_and_licenses.txt")}


PUBLISHED: Mapping[str, Dataset] = {
    "photos": Dataset(
        _list_photos(),
        "Photos from the Grocery Store Dataset by Marcus Klasson, Cheng Zhang and Hedvig Kjellström. It is "
        "licensed under the [MIT licence](https://opensource.org/license/mit).",
    ),
    "subjects": Dataset(
        _list_subjects(),
        "The DreamBooth dataset by Nataniel Ruiz, Yuanzhen Li, Varun Jampani, Yael Pritch, Michael "
        "Rubinstein and Kfir Aberman (Google). It is licensed under "
        "[CC BY 4.0](https://creativecommons.org/licenses/by/4.0/). Its photos from Unsplash are under the "
        "[Unsplash licence](https://unsplash.com/license).",
    ),
    "videos": Dataset(
        {
            "bottle-detection.mp4": f"{_INTEL}/bottle-detection.mp4",
            "car-detection.mp4": f"{_INTEL}/car-detection.mp4",
            "vtest.avi": f"{_OPENCV}/samples/data/vtest.avi",
        },
        "The MP4 files are from Intel's repository intel-iot-devkit/sample-videos, and are licensed under "
        "[CC BY 4.0](https://creativecommons.org/licenses/by/4.0/). `vtest.avi` is a sample of OpenCV, whose "
        "repository has [an open-source licence](https://opencv.org/license/). The video has no separate "
        "licence there.",
    ),
}
"""The datasets, keyed by the folder of the example data that each one fills."""
