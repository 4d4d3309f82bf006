"""Log a training's metrics and samples to TensorBoard, and to Weights & Biases if WANDB_MODE asks for it."""

from __future__ import annotations

import io
import json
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

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.system.url_secrets import remove_url_secrets

FOLDER = "tensorboard"
"""The subfolder of a training's output that holds its TensorBoard event files.

`tensorboard --logdir .nextscale/checkpoints` shows all trainings of a home.
"""

_FLUSH_SECONDS = 5
_UPLOAD_SECONDS = 300
"""The seconds between uploads of event files to a remote output.

Remote files cannot be appended to, so a new event file is started after each upload.
"""

LAST_SECONDS = 60
"""The maximum number of seconds that a finished training waits for Weights & Biases to upload its data."""

Figures = Mapping[str, float]
Images = Mapping[str, bytes]
"""Sample images as PNG bytes, keyed by prompt."""
_NONE: Images = {}


class Board(Protocol):
    """An experiment tracker that receives a training's metrics and samples, such as TensorBoard."""

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Log the metrics or sample images of one step."""
        ...

    def close(self) -> None:
        """Flush all logged data and close the tracker."""
        ...


@contextmanager
def curves(
    output: str, log: Callable[[str], None], settings: BaseModel | None = None
) -> Iterator[Callable[..., None]]:
    """Open the experiment trackers of a training, and yield a function that logs to all of them.

    The function has the signature of `Board.add`. `output` is the training's output folder. A resumed
    training continues its earlier curves. If a tracker fails, the failure is logged and training continues
    without that tracker.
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
    """A tracker that writes TensorBoard event files into a training's output folder."""

    @staticmethod
    def is_used() -> bool:
        """Return True: event files are always written, because that works without TensorBoard installed."""
        return True

    def __init__(self, output: str, _settings: BaseModel | None = None) -> None:
        self._remote = storage.join(output, FOLDER) if storage.is_remote(output) else None
        self._local = TemporaryDirectory() if self._remote else None
        self._folder = Path(self._local.name if self._local else output, FOLDER)
        self._writer: EventsWriter | None = None
        self._flushed = self._uploaded = 0.0

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Write a step's metrics and sample images as a TensorBoard event."""
        now = time.time()
        if self._writer is None:
            self._folder.mkdir(parents=True, exist_ok=True)
            self._writer, self._uploaded = EventsWriter(str(self._folder / "events"), f".{step}"), now
            # A START event makes TensorBoard discard what an earlier attempt logged from this step on.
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
        """Close the current event file, and upload it if the output is remote."""
        if self._writer is None:
            return
        self._writer.close()
        self._writer = None
        if self._remote:
            for file in self._folder.iterdir():
                storage.publish_bytes(storage.join(self._remote, file.name), file.read_bytes())
                file.unlink()


class WeightsAndBiases:
    """A tracker that logs to a Weights & Biases run, in the project WANDB_PROJECT (default: `nextscale`)."""

    @staticmethod
    def is_used() -> bool:
        """Return whether WANDB_MODE asks for a run. A login does not, as it may be another project's."""
        return os.environ.get("WANDB_MODE", "") not in ("", "disabled")

    def __init__(self, output: str, settings: BaseModel | None = None) -> None:
        # By default, wandb waits for hours if the network is down. Unsent data stays on the disk.
        os.environ.setdefault("WANDB_FINISH_TIMEOUT", str(LAST_SECONDS))
        import wandb

        if not _is_offline() and not wandb.login(prompt=False):
            raise UserError("you are not logged in", "WANDB_MODE", "Run `wandb login`, or set WANDB_API_KEY")
        config = settings.model_dump_json(exclude={"previews"}) if settings else "null"
        self._run = wandb.init(
            project=os.environ.get("WANDB_PROJECT", "nextscale"),
            name="/".join(output.split("/")[-2:]),
            config=json.loads(remove_url_secrets(config)),
            id=_run_id(output),
            resume="allow",
            mode="offline" if _is_offline() else None,
            dir=None if storage.is_remote(output) else output,
            settings=wandb.Settings(console="off", silent=True),
        )

    def add(self, step: int, figures: Figures, images: Images = _NONE) -> None:
        """Log a step's metrics and sample images to Weights & Biases.

        Steps up to 0 are skipped. They belong to an earlier training, and W&B has no negative steps.
        """
        import wandb

        samples = [wandb.Image(Image.open(io.BytesIO(png)), caption=prompt) for prompt, png in images.items()]
        if step > 0:
            self._run.log({**figures, **({"samples": samples} if samples else {})}, step=step)

    def close(self) -> None:
        """Finish the Weights & Biases run."""
        self._run.finish()


def _run_id(output: str) -> str:
    """Return the Weights & Biases run id of a training, which is created once and stored in its output.

    The id is random, because a W&B run accepts each step only once. A training that is started again from
    scratch, here or by someone else, therefore needs a new run.
    """
    place = storage.join(output, "wandb-run-id")
    if not storage.exists(place):
        storage.publish_bytes(place, secrets.token_hex(8).encode())
    return storage.read_bytes(place).decode()


def _is_offline() -> bool:
    return os.environ.get("WANDB_MODE") in ("offline", "dryrun")  # "dryrun" is the old name of "offline"
