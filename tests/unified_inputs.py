"""Tiny data of every family and tiny networks, with which the recipe `unified` runs without downloads."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image, ImageOps

from tests.jobs.made_videos import make_video
from tests.pretend_gpu_machine import write_photos_inputs

SIDE = 96
FOLDERS = {"t2i": "photos", "edit": "edits", "subject": "subjects", "video": "videos"}
STAGES = ("pretrain_small", "pretrain_large")


def _texture(rng: np.random.Generator, width: int = SIDE) -> Image.Image:
    return Image.fromarray(rng.integers(256, size=(SIDE // 4, width // 4, 3), dtype=np.uint8)).resize(
        (width, SIDE)
    )


def _save(image: Image.Image, path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    image.save(path)


def write_video(path: Path, seed: int) -> None:
    """Write three seconds in which a textured square crosses a still background."""
    rng = np.random.default_rng([7, seed])
    background, square, frames = _texture(rng, 128), _texture(rng).resize((32, 32)), []
    for number in range(30):
        frame = background.copy()
        frame.paste(square, (3 * number, 32))
        frames.append(np.asarray(frame))
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(make_video(frames, fps=10))


def write_unified_inputs(folder: Path) -> dict[str, Any]:
    """Write the data and the networks, and return the overrides that shrink the recipe, without its sources.

    The data is in the subfolders `FOLDERS`, and in `texts` and `dialogues`.
    """
    of_photos, rng = write_photos_inputs(folder, 12, SIDE), np.random.default_rng(1)
    for number in range(8):
        before = _texture(rng)
        _save(before, folder / f"edits/control/{number}.png")
        _save(ImageOps.grayscale(before).convert("RGB"), folder / f"edits/target/{number}.png")
        (folder / f"edits/target/{number}.txt").write_text("Make it black and white.")
    for name in ("dog", "cat", "vase", "teapot"):
        for number in range(2):
            _save(_texture(rng), folder / f"subjects/{name}/{number}.png")
    for number in range(3):
        write_video(folder / f"videos/{number}.mp4", number)
    _write_texts(folder, rng)
    dino = {"kind": "transformers", "model": str(folder / "dino")}
    shared = (
        "curation.t2i.main_subject.encoder",
        "tokenizer.autoencoder",
        "tokenizer.min_psnr",
        "tokens.min_psnr",
    )
    overrides = {key: of_photos[key] for key in (*shared, "model.sizes", "evaluation.samples_per_prompt")} | {
        "vlm": {"kind": "source"},
        "curation.video.flow": {"kind": "dis"},
        "curation.subject.encoder": dino,
        "curation.subject.min_similarity": -1,
        "curation.subject.max_similarity": 1,
        "levels": {"small": {"schedule": [1, 2], "cell": 8}, "large": {"schedule": [1, 2, 4], "cell": 8}},
        "model.passes": 2,
        "tokenizer.sizes.codebook_size": 16,
        "tokenizer_evaluation.pictures": 2,
        "tokens.views": {"count": 2, "crop": 0.8},
        "tokens.self_correction.top_k": 4,
        "family_evaluation": {"examples": 2, "encoder": dino["model"]},
    }
    for stage in STAGES:
        own = {"steps": 6, "warmup_steps": 1, "checkpoint_every": 2, "packing.max_tokens": 512}
        overrides |= {f"stages.{stage}.{key}": value for key, value in own.items()}
    return overrides


def shrink_captioned_steps(folder: Path) -> dict[str, Any]:
    """Return the overrides that shrink GRPO and the metrics, which only a recipe with `sources.t2i` has."""
    dino = {"kind": "transformers", "model": str(folder / "dino")}
    own = {"steps": 4, "checkpoint_every": 1, "prompts_per_step": 2, "pictures_per_prompt": 2, "scales": 2}
    own |= {"warmup_steps": 1, "compare.samples": 4}
    own["rewards"] = {
        "likeness": {"kind": "likeness", "encoder": dino, "by": "class", "contrast": 0.5, "variety": 0.3},
        "colours": {"kind": "colours", "weight": 0.5},
        "second": {"kind": "likeness", "encoder": dino, "weight": 0},
    }
    metrics = {"samples": 2, "searched": 4, "encoder": dino["model"], "text_encoder": None}
    return {f"reinforcement.{key}": value for key, value in own.items()} | {"metrics": metrics}


def name_sources(folder: Path, *families: str) -> dict[str, str]:
    """Return the overrides that name the folders of some families, by default of the four in `FOLDERS`."""
    folders = FOLDERS | {"text": "texts", "understanding": "dialogues"}
    return {f"sources.{family}.uri": str(folder / folders[family]) for family in families or FOLDERS}


def as_options(overrides: dict[str, Any]) -> list[str]:
    """Convert overrides to the options of a command."""
    return [f"--set={key}={json.dumps(value)}" for key, value in overrides.items()]


def _write_texts(folder: Path, rng: np.random.Generator) -> None:
    nouns = [
        "garden",
        "river",
        "house",
        "market",
        "bridge",
        "forest",
        "window",
        "harbour",
        "meadow",
        "castle",
    ]
    verbs = ["follows", "shelters", "faces", "borders", "hides", "surrounds", "overlooks", "crosses"]

    def write_sentence() -> str:
        first, second, third = rng.choice(nouns, 3, replace=False)
        return f"The {first} {rng.choice(verbs)} a {second} and {rng.choice(verbs)} that {third}."

    texts = [{"text": " ".join(write_sentence() for _ in range(7))} for _ in range(12)]
    dialogues = []
    for number in range(8):
        _save(_texture(rng), folder / f"dialogues/{number}.png")
        turns = [
            {"from": "human", "value": "<image>\nWhat is this?"},
            {"from": "gpt", "value": write_sentence()},
        ]
        dialogues.append({"id": str(number), "image": f"{number}.png", "conversations": turns})
    for name, rows in (("texts", texts), ("dialogues", dialogues)):
        (folder / name).mkdir(exist_ok=True)
        (folder / name / "rows.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))
