"""How much longer a small training takes while another process keeps one core busy.

Trains the pixel branch of the demo's tokenizer, as configured in the recipe, in this process. Idle and busy
turns with the same number of steps alternate; the ratio is the median over these pairs. A single thread keeps
the free core; two threads lose part of their cores, and time waiting for each other.

    python bench/busy.py [--set tokenizer.threads=2]
"""

from __future__ import annotations

import argparse
import hashlib
import os
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from harness import write_result

from nextscale.assets.graph import job_assets
from nextscale.infra.catalogue import Counts
from nextscale.infra.document import Document, ImageSegment, TextSegment, format_id, sample_id
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.formats.curated_tars import Media, tar_bytes
from nextscale.jobs.scenes.sample import make_sample
from nextscale.jobs.tokenizer.settings import TokenizerSettings
from nextscale.jobs.tokenizer.train import run
from nextscale.pipelines.project import load_recipe

PACKAGES = ["torch"]
PICTURES = 300
SIDE = 64
STEPS = 400
TURN = 20
"""Steps per turn. Dead codes are revived at the same interval, so that all turns do the same work."""


class Turns(SilentReporter):
    """Times turns of steps; the other process runs in every second one."""

    def __init__(self, other: int) -> None:
        self._other = other
        self._began = time.perf_counter()
        self.seconds: list[float] = []

    def progress(self, done: int, total: int, unit: str) -> None:
        """At the end of a turn, record its time and start the next."""
        if done % TURN:
            return
        self.seconds.append(time.perf_counter() - self._began)
        busy = len(self.seconds) % 2 == 1
        print(f"{done} of {total} {unit}: {self.seconds[-1]:.1f} s", flush=True)
        os.kill(self._other, signal.SIGCONT if busy else signal.SIGSTOP)
        self._began = time.perf_counter()


def main() -> None:
    """Train once, while another process is paused and resumed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--set", action="append", default=[], help="override a setting of the demo's recipe")
    changes: list[str] = parser.parse_args().set
    other = subprocess.Popen([sys.executable, "-c", "while True: pass"])
    try:
        os.kill(other.pid, signal.SIGSTOP)
        turns = Turns(other.pid)
        with TemporaryDirectory() as folder:
            run(training(Path(folder), changes), turns)
    finally:
        other.kill()
        other.wait()
    # The first pair includes time before the first step.
    idle, busy = turns.seconds[2::2], turns.seconds[3::2]
    figures = {
        "settings": {"steps": STEPS, "changes": changes, "spins": os.environ.get("GOMP_SPINCOUNT")},
        "seconds_per_step": {
            "idle": round(statistics.median(idle) / TURN, 4),
            "busy": round(statistics.median(busy) / TURN, 4),
        },
        "busy_over_idle": round(statistics.median(b / i for i, b in zip(idle, busy, strict=True)), 2),
    }
    write_result("busy", figures, PACKAGES)


def training(folder: Path, changes: list[str]) -> JobSpec[TokenizerSettings]:
    """The demo's `tokenizer/pixel` on a few scenes."""
    recipe = load_recipe(overrides=[f"tokenizer.pixel.steps={STEPS}", *changes])
    (asset,) = (asset for asset in job_assets(recipe) if asset.key == "tokenizer/pixel")
    settings = asset.settings(recipe, None)
    assert isinstance(settings, TokenizerSettings)
    return JobSpec[TokenizerSettings](
        asset=asset.key,
        fingerprint="busy",
        inputs={"t2i/captioned": [publish_scenes(folder / "captioned")]},
        output=str(folder / "busy"),
        settings=settings,
    )


def publish_scenes(folder: Path) -> str:
    """Publish scenes as curation does."""
    output = Output(str(folder))
    file = output.publish("data/scenes.tar", tar_bytes([scene(n) for n in range(PICTURES)]), PICTURES)
    counts = Counts(total=PICTURES, kept=PICTURES)
    output.commit(
        Manifest(asset="t2i/captioned", partition=None, fingerprint="busy", files=(file,), counts=counts)
    )
    return output.uri


def scene(number: int) -> tuple[Document, Media]:
    """A captioned picture as a document."""
    sample = make_sample(0, number, SIDE)
    identity = sample_id("t2i", [sample.caption.encode(), sample.png])
    member = f"{format_id(identity)}.0.png"
    picture = ImageSegment(
        member=member, width=SIDE, height=SIDE, sha256=hashlib.sha256(sample.png).hexdigest()
    )
    segments = (TextSegment(text=sample.caption), picture)
    return Document(sample_id=identity, family="t2i", segments=segments), {member: sample.png}


if __name__ == "__main__":
    main()
