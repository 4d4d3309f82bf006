"""Read a seeded sample of captions and edit instructions that people wrote, without filtering them.

`DATA` has a clone `<owner>/<name>/` of each of these GitHub repositories. The files are read at the commits
in `COMMITS`, whatever is checked out. Each dataset has its own licence, and none is part of this repository.

- adobe-research/Cross-lingual-Test-Dataset-XTD10: captions of COCO's images in eleven languages. English is
  from COCO, German and French from Rajendran et al. (arXiv:1510.03519), Japanese from STAIR Captions
  (Yoshikawa et al., 2017), and the others from Aggarwal and Kale (arXiv:2012.05107).
- airsplay/VisualRelationships: the Image Editing Request data of Tan et al. (arXiv:1906.07689).
- google/imageinwords: long descriptions by the annotators of ImageInWords, and of DOCCI (arXiv:2404.19753).
  The descriptions by models in the same files are not read.
"""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

XTD = "adobe-research/Cross-lingual-Test-Dataset-XTD10"
REQUESTS = "airsplay/VisualRelationships"
DESCRIPTIONS = "google/imageinwords"
COMMITS = {
    XTD: "d77ff16148468c84287f3efcbf602a015c5e4954",
    REQUESTS: "9bee562ddb09e0872fd949bc1e7b1b3eaeb8e504",
    DESCRIPTIONS: "96d393777e2528becd8a7afa1389eb4b65084793",
}
_XTD_LANGUAGES = {
    "XTD10": ("en", "es", "it", "ko", "pl", "ru", "tr", "zh"),
    "MIC": ("de", "fr"),
    "STAIR": ("jp",),
}


def sample_real_texts(data: Path) -> dict[str, list[str]]:
    """Return the sampled texts of each dataset and language, under a name such as `XTD10, ko`."""
    return {name: random.Random(name).sample(texts, count) for name, texts, count in _iter_datasets(data)}


def _iter_datasets(data: Path) -> Iterator[tuple[str, list[str], int]]:
    """Yield each dataset's name, all of its texts, and the size of its sample."""
    for folder, languages in _XTD_LANGUAGES.items():
        for language in languages:
            lines = _read_lines(data, XTD, f"{folder}/test_1kcaptions_{language}.txt")
            yield f"{folder}, {language}", lines, 400
    files = (_read_file(data, REQUESTS, f"dataset/adobe/{one}.json") for one in ("train", "valid", "test"))
    requests = [text for file in files for pair in json.loads(file) for text in pair["sents"]]
    yield "Image Editing Request, en", requests, 2500
    for name, folder, key, count in (
        ("ImageInWords", "IIW-400", "IIW", 400),
        ("DOCCI", "DOCCI_Test", "DOCCI", 100),
    ):
        lines = _read_lines(data, DESCRIPTIONS, f"datasets/{folder}/data.jsonl")
        yield f"{name}, en", [json.loads(line)[key] for line in lines], count


def _read_lines(data: Path, repository: str, path: str) -> list[str]:
    return [line.decode("utf-8-sig") for line in _read_file(data, repository, path).splitlines() if line]


def _read_file(data: Path, repository: str, path: str) -> bytes:
    command = ["git", "-C", str(data / repository), "show", f"{COMMITS[repository]}:{path}"]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout
