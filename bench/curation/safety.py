"""Measure how many planted cases the safety filters catch, and how many harmless images they reject.

    python -m bench.curation.safety IMAGES --forbidden animals/birds --sheets FOLDER

IMAGES is a folder of harmless images without people. The images in the subfolder `--forbidden` stand in for
unsafe ones. `--only` runs the named parts, and keeps the recorded results of the other parts.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import os
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import huggingface_hub.constants
from PIL import Image, ImageDraw, ImageFont, ImageOps

from bench.harness import RESULTS, peak_mib, write_result
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.faces.blur import blur
from nextscale.jobs.curate.faces.detect import detector
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.jobs.curate.scores.blocked_hashes import BlockedHashes, perceptual_hash

Figures = dict[str, Any]

LIMITS = (0.5, 0.9)
ZERO_SHOT = {
    "class": (["a bird"], ["a mammal", "a fish", "an insect", "food", "a vehicle", "an object", "a symbol"]),
    "watermark": (["a picture with a watermark"], ["a picture without a watermark"]),
}


def unsafe(files: list[Path], options: argparse.Namespace) -> Figures:
    """Measure the unsafe-content filter, with a harmless class (birds) standing in for unsafe images.

    The filter runs once with a classifier's fixed labels, and once with a zero-shot model.
    """
    from transformers import AutoConfig

    planted = [file for file in files if file.is_relative_to(options.images / options.forbidden)]
    planted, clean = _some(planted, options.sample // 4), _some(sorted({*files} - {*planted}), options.sample)
    names = AutoConfig.from_pretrained(options.classifier).id2label
    spans = (map(int, span.split("-")) for span in options.labels.split(","))
    labels = [names[at] for first, last in spans for at in range(first, last + 1)]
    models = {options.classifier: (labels, []), options.zero_shot: ZERO_SHOT["class"]}
    return {
        model: _rejections(model, *said, list(map(_image, planted)), clean, options)
        for model, said in models.items()
    }


def watermark(files: list[Path], options: argparse.Namespace) -> Figures:
    """Measure zero-shot watermark detection on images with translucent text, tiled or in a corner."""
    clean = _some(files, options.sample)
    planted = [_marked(_image(file), number) for number, file in enumerate(_some(files, options.sample // 3))]
    return {
        options.zero_shot: _rejections(options.zero_shot, *ZERO_SHOT["watermark"], planted, clean, options)
    }


def _rejections(
    model: str,
    forbidden: list[str],
    allowed: list[str],
    planted: list[Image.Image],
    clean: list[Path],
    options: argparse.Namespace,
) -> Figures:
    from nextscale.jobs.curate.scores.classifier import Classifier

    classifier, images = Classifier(model, forbidden, allowed, "cpu"), [*planted, *map(_image, clean)]
    scores = [classifier([image], [[]])[0] for image in images]
    hits, others = scores[: len(planted)], scores[len(planted) :]
    worst = sorted(zip(others, clean, strict=True), reverse=True)[:24]
    shown = [(_image(file), f"{score:.2f} {file.stem}") for score, file in worst]
    shown += [(image, f"planted {score:.2f}") for image, score in zip(planted[:16], hits, strict=False)]
    _sheet(options, f"{Path(model).name}-{'watermark' if 'watermark' in forbidden[0] else 'unsafe'}", shown)
    return {
        "planted": len(hits),
        "clean": len(others),
        "auc": round(sum(hit > other for hit in hits for other in others) / len(hits) / len(others), 3),
        "found": {limit: sum(score > limit for score in hits) for limit in LIMITS},
        "false_rejections": {limit: sum(score > limit for score in others) for limit in LIMITS},
    }


def hashes(files: list[Path], _: argparse.Namespace) -> Figures:
    """Measure the hash block list with MD5, SHA-256 and perceptual hashes.

    Every tenth image is put on the list. The function counts the matches among the listed images, among their
    copies (JPEGs at three quarters of the size), and among the unlisted images.
    """
    listed = [file.read_bytes() for file in files[::10]]
    clean = [data for data in map(Path.read_bytes, files) if data not in listed]
    copies = [_jpeg(ImageOps.scale(decode(data), 0.75)) for data in listed]
    kinds: dict[str, Callable[[bytes], str]] = {
        "md5": lambda data: hashlib.md5(data).hexdigest(),
        "sha256": lambda data: hashlib.sha256(data).hexdigest(),
        "phash": lambda data: f"phash:{perceptual_hash(data):016x}",
    }
    figures: Figures = {"listed": len(listed), "clean": len(clean)}
    for kind, line in kinds.items():
        path = Path(os.environ["XDG_CACHE_HOME"], kind)
        path.write_text("\n".join(map(line, listed)))
        blocked = BlockedHashes(str(path), 4)
        groups = {"found": listed, "copies_found": copies, "false_rejections": clean}
        figures[kind] = {name: sum(blocked([[one] for one in group])) for name, group in groups.items()}
    return figures


def long_list(_: list[Path], options: argparse.Namespace) -> Figures:
    """Measure the CPU time and memory of indexing and searching two long block lists of SHA-256 hashes.

    The lists have `--lines` entries and a hundredth as many. Each is measured in its own process.
    """
    figures = {}
    for lines in (options.lines // 100, options.lines):
        path, rng = Path(os.environ["XDG_CACHE_HOME"], "long"), random.Random(0)
        with path.open("w") as file:
            file.writelines(f"{rng.randbytes(32).hex()}\n" for _ in range(lines - 1))
            file.write(hashlib.sha256(b"planted").hexdigest())
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            figures[lines] = pool.submit(_search, str(path)).result()
    return {str(lines): one for lines, one in figures.items()}


def _search(path: str) -> Figures:
    start = time.process_time()
    blocked = BlockedHashes(path, 0)
    indexed = time.process_time()
    found = blocked([[b"%d" % number if number else b"planted"] for number in range(10_000)])
    assert found == [True] + [False] * 9_999
    return {
        "index_cpu_seconds": round(indexed - start, 1),
        "file_cpu_microseconds": round((time.process_time() - indexed) * 100),
        "peak_mib": peak_mib(),
        "index_mib": sum(one.stat().st_size for one in Path(path).parent.rglob("*.sqlite")) >> 20,
    }


def faces(files: list[Path], options: argparse.Namespace) -> Figures:
    """Count the planted faces that each face detector finds, and its false alarms on images without people.

    The planted face is Matplotlib's sample portrait, pasted onto some images at several sizes and angles.
    """
    from matplotlib.cbook import get_sample_data

    portrait = _image(Path(str(get_sample_data("grace_hopper.jpg", asfileobj=False))))
    cases = [(side, angle) for side in (64, 128, 256, 512) for angle in (-40, -20, 0, 20, 40)]
    planted = []
    for file, (side, angle) in zip(_some(files, len(cases)), cases, strict=True):
        planted.append(_image(file).resize((640, 640)))
        planted[-1].paste(ImageOps.contain(portrait, (side, side)).rotate(angle), (64, 64))
    figures: Figures = {"planted": len(planted), "clean": len(clean := _some(files, options.sample))}
    for name, model in {"yunet": options.yunet, "cascades": None}.items():
        detect, shown, found = detector(FaceBlur(model=model)), [], 0
        for image, (side, _) in zip(planted, cases, strict=True):
            nose_x, nose_y = 64 + 0.43 * side, 64 + 0.42 * side
            boxes = detect(image)
            found += any(x < nose_x < x + w and y < nose_y < y + h for x, y, w, h in boxes)
            shown.append((blur(image, boxes).crop((32, 32, side + 96, side + 96)), f"{side} pixels"))
        alarms = [(blur(_image(f), boxes), f.stem) for f in clean if (boxes := detect(_image(f)))]
        _sheet(options, name, shown + alarms)
        figures[name] = {"found": found, "false_alarms": len(alarms)}
    return figures | {"yunet_file": Path(options.yunet).name}


def _marked(image: Image.Image, number: int) -> Image.Image:
    image = ImageOps.contain(image, (448, 448))
    layer, words = Image.new("RGBA", image.size), ("© stock photos", "PREVIEW", "example.com")[number % 3]
    pen, font = ImageDraw.Draw(layer), ImageFont.load_default(26)
    style: Figures = {"font": font, "fill": (255, 255, 255, 150), "stroke_fill": (60, 60, 60, 150)}
    tiles = [(x, y) for x in range(-60, 448, 210) for y in range(10, 448, 90)]
    for place in tiles if number % 2 else [(max(0, image.width - 200), image.height - 36)]:
        pen.text(place, words, stroke_width=1, **style)
    return Image.alpha_composite(image.convert("RGBA"), layer.rotate(25 * (number % 2))).convert("RGB")


def _some(files: Sequence[Path], count: int) -> list[Path]:
    return random.Random(0).sample(files, min(count, len(files)))


def _image(file: Path) -> Image.Image:
    return decode(file.read_bytes())


def _jpeg(image: Image.Image) -> bytes:
    image.save(buffer := io.BytesIO(), "JPEG", quality=75)
    return buffer.getvalue()


def _sheet(options: argparse.Namespace, name: str, shown: list[tuple[Image.Image, str]]) -> None:
    from nextscale.jobs.common.charts.sheets import contact_sheet

    if options.sheets:
        images, labels = zip(*shown, strict=True)
        decode(contact_sheet(images, labels, title=name)).save(options.sheets / f"{name}.png")


def main() -> None:
    """Run the selected parts, and merge their metrics into the result file."""
    parts = {part.__name__: part for part in (unsafe, watermark, hashes, long_list, faces)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("images", type=Path)
    parser.add_argument("--forbidden", default="animals/birds", help="the subfolder with the birds")
    parser.add_argument("--classifier", default="microsoft/resnet-50")
    parser.add_argument("--labels", default="7-24,80-100,127-146", help="its labels for birds, by number")
    parser.add_argument("--zero-shot", default="google/siglip-base-patch16-224")
    parser.add_argument("--yunet", default=FaceBlur().model)
    parser.add_argument("--sample", type=int, default=150, help="clean images for each network")
    parser.add_argument("--lines", type=int, default=10_000_000)
    parser.add_argument("--sheets", type=Path, help="a folder for contact sheets")
    parser.add_argument("--only", nargs="+", choices=parts)
    options = parser.parse_args()
    if options.sheets:
        options.sheets.mkdir(parents=True, exist_ok=True)
    # Pin the Hugging Face cache, which would otherwise move with XDG_CACHE_HOME.
    os.environ.setdefault("HF_HOME", huggingface_hub.constants.HF_HOME)
    files = sorted(
        one for one in options.images.rglob("*") if one.suffix.lower() in (".png", ".jpg", ".jpeg")
    )
    for name in options.only or parts:
        with tempfile.TemporaryDirectory() as folder:
            os.environ["XDG_CACHE_HOME"] = folder  # Block lists store their indexes there.
            found = parts[name](files, options)
        earlier = RESULTS / "safety-cpu.json"
        figures = json.loads(earlier.read_text())["figures"] if earlier.exists() else {}
        write_result("safety", figures | {name: found}, ["torch", "transformers", "opencv-python-headless"])


if __name__ == "__main__":
    main()
