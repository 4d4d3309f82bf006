"""Write generated images as a Hugging Face `datasets` imagefolder, in a way that can resume after any kill.

    000000-00.png     the first sample of the first prompt
    metadata.jsonl    one line per image, appended once all images of its prompt are written
    .settings.json    the generation settings; written first

File names contain only numbers, because `datasets` would take a word such as `train` for the name of a split.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.system.alive import TakenError, show_life
from nextscale.model.inference.generator import sample_seeds
from nextscale.model.inference.outputs import Written, images, png_bytes, texts

METADATA = "metadata.jsonl"
_SETTINGS, _LOCK = ".settings.json", ".writing"
_ANOTHER = "or choose another folder"


class OutputFolder:
    """A resumable output folder that holds `samples` generated images for each prompt, and their metadata."""

    def __init__(self, path: Path, prompts: Sequence[str], samples: int, seed: int) -> None:
        self._path, self._prompts, self._samples, self._seed = path, prompts, samples, seed
        self._listed = 0
        """The number of prompts whose lines are complete in `metadata.jsonl`."""

    @contextmanager
    def opened(self, settings: Mapping[str, Any]) -> Iterator[Self]:
        """Create the folder or resume an existing one, and lock it against other processes during the block.

        Raises:
            UserError: the folder has files that would be overwritten, was started with other settings or
                prompts, is in use, or cannot be written.
        """
        try:
            self._require_no_foreign_files()
            with show_life(self._path / _LOCK):
                self._write_or_check_settings(json.loads(json.dumps(settings)))
                self._read_metadata()
                self._remove_unlisted()
                yield self
        except TakenError as error:
            raise UserError(
                "another process is writing to it", str(self._path), f"Wait, {_ANOTHER}"
            ) from error
        except OSError as error:
            fix = f"Correct that and run again, {_ANOTHER}"
            raise UserError(f"cannot be written ({error.strerror})", str(self._path), fix) from error

    def has(self, index: int) -> bool:
        """Return whether the prompt at `index` is listed in the metadata, and all its images still exist."""
        return index < self._listed and all(path.is_file() for path in self._paths_of(index))

    def add(self, index: int, samples: Sequence[Written], first: int, made_by: Mapping[str, Any]) -> None:
        """Write the images of the prompt at `index`, then append their metadata lines if those are missing.

        `first` is the number of the first sample, which is 0 unless the prompt is repeated.
        """
        prompt, lines = self._prompts[index], []
        for number, (path, sample) in enumerate(zip(self._paths_of(index), samples, strict=True), first):
            (image,), seeds = images(sample), sample_seeds(self._seed, prompt, 1, number)
            storage.publish_bytes(str(path), png_bytes(image, {"prompts": {prompt: seeds}, **made_by}))
            row = {"file_name": path.name, "prompt": prompt, "seed": self._seed, "sample": number}
            row |= {"negative_prompt": made_by["negative_prompt"]} if "negative_prompt" in made_by else {}
            row |= {"thought": " ".join(texts(sample))} if made_by["mode"] == "think" else {}
            lines.append(json.dumps(row, ensure_ascii=False) + "\n")
        if index == self._listed:
            with (self._path / METADATA).open("ab") as stream:
                stream.write("".join(lines).encode())
            self._listed += 1

    def paths(self) -> list[Path]:
        """Return the paths of all images, ordered by prompt and then by sample."""
        return [path for index in range(len(self._prompts)) for path in self._paths_of(index)]

    def _paths_of(self, index: int) -> list[Path]:
        return [self._path / f"{index:06d}-{sample:02d}.png" for sample in range(self._samples)]

    def _require_no_foreign_files(self) -> None:
        if self._path.exists() and not self._path.is_dir():
            raise UserError("is a file", str(self._path), "Use the name of a folder")
        is_new = self._path.is_dir() and not (self._path / _SETTINGS).exists()
        # The user's own files, such as the prompts, may stay. Only files that we would overwrite are refused.
        if is_new and (taken := next((one for one in self._own_files() if one.exists()), None)):
            what = f"has a {taken.name}, but no {_SETTINGS} that says how it was made"
            raise UserError(what, str(self._path), f"Empty it, {_ANOTHER}")

    def _own_files(self) -> Iterator[Path]:
        yield self._path / METADATA
        yield from self._path.glob(f"{'[0-9]' * 6}-[0-9]*[0-9].png")

    def _write_or_check_settings(self, settings: dict[str, Any]) -> None:
        """Write the settings to a new folder, or check that they match those of its existing output."""
        file = self._path / _SETTINGS
        if any(path.exists() for path in self._own_files()):
            try:
                before = _flatten_settings(json.loads(file.read_bytes()))
            except (ValueError, AttributeError) as error:
                raise UserError("is damaged", str(file), f"Empty the folder, {_ANOTHER}") from error
            now = _flatten_settings(settings)
            if changed := [key for key in now | before if now.get(key) != before.get(key)]:
                named = ", ".join(_describe_change(key, before.get(key), now.get(key)) for key in changed)
                what = f"was started with other settings ({named})"
                raise UserError(what, str(self._path), f"Use the same settings, {_ANOTHER}")
        else:
            storage.publish_bytes(str(file), (json.dumps(settings, indent=2, sort_keys=True) + "\n").encode())

    def _read_metadata(self) -> None:
        """Count the finished prompts in `metadata.jsonl`, and check that they match the current prompts.

        If a kill left incomplete lines for the next prompt, they are truncated.
        """
        file = self._path / METADATA
        if not file.exists():
            return
        lines = file.read_bytes().split(b"\n")[:-1]
        self._listed = len(lines) // self._samples
        whole = lines[: self._listed * self._samples]
        if self._listed > len(self._prompts):
            what = f"has the images of {self._listed:,} prompts, but only {len(self._prompts):,} are given"
            raise UserError(what, str(self._path), f"Give all the prompts, {_ANOTHER}")
        for number, (line, path) in enumerate(zip(whole, self.paths(), strict=False)):
            try:
                row = json.loads(line)
                name, prompt = row["file_name"], row["prompt"]
            except ValueError, LookupError, TypeError:
                name = prompt = None
            if name != path.name:
                fix = "Remove this line and all after it; their images are then generated again"
                raise UserError(f"expected the line for {path.name}", f"{file}:{number + 1}", fix)
            if prompt != self._prompts[index := number // self._samples]:
                what = f"was started with other prompts (number {index + 1} was {str(prompt)[:80]!r})"
                raise UserError(what, str(self._path), f"Add new prompts only at the end, {_ANOTHER}")
        os.truncate(file, sum(len(line) + 1 for line in whole))

    def _remove_unlisted(self) -> None:
        """Delete temporary files, and any images of the first unfinished prompt, that a kill left behind.

        That prompt may have been removed from the list since, so its images would not be overwritten.
        """
        for path in [*self._path.glob(f"{storage.TEMPORARY_PREFIX}*"), *self._paths_of(self._listed)]:
            path.unlink(missing_ok=True)


def _flatten_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    others = {key: value for key, value in settings.items() if key != "sampling"}
    return {**others, **settings.get("sampling", {})}


def _describe_change(key: str, before: Any, now: Any) -> str:
    is_hash = key in ("model", "tokenizer", "images", "mask")
    return key if is_hash else f"{key} {json.dumps(before)}, now {json.dumps(now)}"
