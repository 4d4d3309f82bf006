"""Measure the CPU time of the text checks, relative to that of curating a photo.

    python -m bench.curation.text_checks PHOTOS TEXTS

`PHOTOS` is a folder of a few thousand JPEG files, and `TEXTS` is the data of `bench.scorecard.run texts`.
Curation runs up to `t2i/captioned` without the checks, on a tenth of the photos and on all of them. The
difference is the time per photo without the command's start. The checks are timed by themselves, because
their share is smaller than the noise between two runs.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
import time
from pathlib import Path

from bench.harness import write_result
from bench.scorecard.real_texts import sample_real_texts
from bench.scorecard.scoring import run_curation
from nextscale.jobs.curate.texts.findings import Findings
from nextscale.jobs.curate.texts.shared_texts import find_shared

ROOT = Path(__file__).parents[2]


def time_curation(photos: list[Path], work: Path) -> float:
    """Return the core-seconds of curating captioned copies of some photos."""
    (folder := work / "photos").mkdir(parents=True)
    for number, photo in enumerate(photos):
        shutil.copy(photo, folder / f"{number}.jpg")
        (folder / f"{number}.txt").write_text(f"photo number {number}")
    settings = [f"sources.t2i.uri={folder}", "curation.check_texts=false"]
    return run_curation(ROOT, work / "home", "t2i/captioned", settings)


def time_checks(texts: list[str]) -> float:
    """Return the core-seconds per text of all that `t2i/captioned` does to check the texts."""
    start = time.process_time()
    for text in texts:
        findings = Findings(True)
        findings.check(text)
        findings.as_row()
    find_shared(dict(enumerate(texts)))
    return (time.process_time() - start) / len(texts)


def main() -> None:
    """Time curation and the checks of each dataset's texts, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("photos", type=Path)
    parser.add_argument("texts", type=Path)
    options = parser.parse_args()
    photos = sorted(options.photos.rglob("*.jpg"))
    few = photos[::10]
    with tempfile.TemporaryDirectory() as work:
        seconds = time_curation(photos, Path(work, "all")) - time_curation(few, Path(work, "few"))
    per_photo = seconds / (len(photos) - len(few))
    datasets = {}
    for name, texts in sample_real_texts(options.texts).items():
        per_text = time_checks(texts)
        datasets[name] = {
            "characters": round(sum(map(len, texts)) / len(texts)),
            "microseconds": round(per_text * 1e6),
            "share": round(per_text / per_photo, 4),
        }
    figures = {"photos": len(photos), "milliseconds_per_photo": round(per_photo * 1e3, 2), "texts": datasets}
    write_result("text-checks", figures, ["regex"])


if __name__ == "__main__":
    main()
