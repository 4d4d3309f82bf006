"""A training's figures and samples in TensorBoard, and in Weights & Biases if the user is logged in."""

from __future__ import annotations

import importlib.util
import io
import os
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Protocol

from PIL import Image
from pydantic import BaseModel
from tensorboardX.event_file_writer import EventsWriter
from tensorboardX.proto.event_pb2 import Event, SessionLog
from tensorboardX.proto.summary_pb2 import Summary

from nextscale.infra import storage

FOLDER = "tensorboard"
"""Below the output of a training: `tensorboard --logdir .nextscale/checkpoints` shows them all."""

_FLUSH_SECONDS = 5
_UPLOAD_SECONDS = 300
"""How often a file goes to a remote output, where it cannot grow; another one continues it."""

LAST_SECONDS = 60
"""How long the end of a training waits for Weights & Biases."""

Figures = Mapping[str, float]
Images = Mapping[str, bytes]
"""PNG files by their prompts."""
_NONE: Images = {}


class Board(Protocol):
    """Where people look at the curves of a training."""

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Add figures or samples of a step."""
        ...

    def close(self) -> None:
        """Store what was added last."""
        ...


@contextmanager
def curves(
    output: str, log: Callable[[str], None], settings: BaseModel | None = None
) -> Iterator[Callable[..., None]]:
    """A function like `Board.add`, for all boards of the training that publishes to `output`.

    A training that resumes continues its curves. If a board fails, this is logged, and training goes on
    without it.
    """
    boards: list[Board] = []

    def without(kind: type[Board], error: Exception) -> None:
        reason = f"{type(error).__name__}: {' '.join(str(error).split())}"
        log(f"logging to {kind.__name__} has stopped ({reason}); training continues")

    def add(step: int, figures: Figures, images: Images = _NONE) -> None:
        for board in boards.copy():
            try:
                board.add(step, figures, images)
            except Exception as error:
                boards.remove(board)
                without(type(board), error)

    for kind in (TensorBoard, WeightsAndBiases):
        try:
            if kind.is_used():
                boards.append(kind(output.rstrip("/"), settings))
        except Exception as error:
            without(kind, error)
    try:
        yield add
    finally:
        for board in boards:
            try:
                board.close()
            except Exception as error:
                without(type(board), error)


class TensorBoard:
    """Event files in the output's folder."""

    @staticmethod
    def is_used() -> bool:
        """Always: writing them needs no TensorBoard."""
        return True

    def __init__(self, output: str, _settings: BaseModel | None = None) -> None:
        self._remote = storage.join(output, FOLDER) if storage.is_remote(output) else None
        self._local = TemporaryDirectory() if self._remote else None
        self._folder = Path(self._local.name if self._local else output, FOLDER)
        self._writer: EventsWriter | None = None
        self._flushed = self._uploaded = 0.0

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Write an event."""
        now = time.time()
        if self._writer is None:
            self._folder.mkdir(parents=True, exist_ok=True)
            self._writer, self._uploaded = EventsWriter(str(self._folder / "events"), f".{step}"), now
            # TensorBoard drops what an earlier attempt wrote from this step on.
            start = SessionLog(status=SessionLog.START)
            self._writer.write_event(Event(wall_time=now, step=step, session_log=start))
        values = [Summary.Value(tag=name, simple_value=value) for name, value in figures.items()]
        values += [
            Summary.Value(tag=f"samples/{prompt}", image=Summary.Image(encoded_image_string=png))
            for prompt, png in images.items()
        ]
        self._writer.write_event(Event(wall_time=now, step=step, summary=Summary(value=values)))
        if now - self._flushed > _FLUSH_SECONDS:
            self._writer.flush()
            self._flushed = now
        if self._remote and now - self._uploaded > _UPLOAD_SECONDS:
            self.close()

    def close(self) -> None:
        """Finish the file, and upload it if the output is remote."""
        if self._writer is None:
            return
        self._writer.close()
        self._writer = None
        if self._remote:
            for file in self._folder.iterdir():
                storage.publish_bytes(storage.join(self._remote, file.name), file.read_bytes())
                file.unlink()


class WeightsAndBiases:
    """A run in the project `nextscale`, or the one that WANDB_PROJECT names."""

    @staticmethod
    def is_used() -> bool:
        """Whether the package is installed, and there is a login or WANDB_MODE=offline."""
        if importlib.util.find_spec("wandb") is None:
            return False
        # By default it waits for hours if the network is down; what it could not send stays on the disk.
        os.environ.setdefault("WANDB_FINISH_TIMEOUT", str(LAST_SECONDS))
        import wandb

        return _is_offline() or bool(wandb.login(prompt=False))

    def __init__(self, output: str, settings: BaseModel | None = None) -> None:
        import wandb

        self._run = wandb.init(
            project=os.environ.get("WANDB_PROJECT", "nextscale"),
            name="/".join(output.split("/")[-2:]),
            config=settings.model_dump(mode="json", exclude={"previews"}) if settings else None,
            id=_run_id(output),
            resume="allow",
            mode="offline" if _is_offline() else None,
            dir=None if storage.is_remote(output) else output,
            settings=wandb.Settings(console="off", silent=True),
        )

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Log them, unless they are of an earlier training: its steps start at 0."""
        import wandb

        samples = [wandb.Image(Image.open(io.BytesIO(png)), caption=prompt) for prompt, png in images.items()]
        if step > 0:
            self._run.log({**figures, **({"samples": samples} if samples else {})}, step=step)

    def close(self) -> None:
        """End the run."""
        self._run.finish()


def _run_id(output: str) -> str:
    """The id of a training's run, which is kept beside it.

    The same training begun anew, here or by someone else, is another run: one run takes each step once.
    """
    place = storage.join(output, "wandb-run-id")
    if not storage.exists(place):
        storage.publish_bytes(place, secrets.token_hex(8).encode())
    return storage.read_bytes(place).decode()


def _is_offline() -> bool:
    return os.environ.get("WANDB_MODE") in ("offline", "dryrun")  # the latter is its old name
