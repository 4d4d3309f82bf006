"""Continue a training that release 0.1.0 began, with that release's vocabulary and order of packs."""

from __future__ import annotations

from nextscale.infra.files import storage
from nextscale.jobs.common.formats.schemas import OLDEST_FORMAT
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.training.checkpoints.files import PT_MARKER, files_by_step
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.train.settings import TrainSettings
from nextscale.model.text import TextTokenizer, without_added_markers


def continues_first_release(task: Task[TrainSettings]) -> bool:
    """Return whether a training stage has checkpoints or packs that release 0.1.0 wrote.

    Such a stage keeps that release's vocabulary and order of packs. The packs are checked too, so that all
    runs that share checkpoints make the same decision.
    """
    if any(PT_MARKER in names for names in files_by_step(task.output).values()):
        return True
    packs = PackReader(task.inputs[f"packs/{task.settings.stage_name}"])
    # The packs may have been deleted, and a checkpoint must still be exportable then.
    return len(packs) > 0 and storage.exists(packs.uri(0)) and packs.format(0) == OLDEST_FORMAT


def keep_earlier_vocabulary(text: TextTokenizer, task: Task[TrainSettings]) -> TextTokenizer:
    """Return the text tokenizer with the vocabulary that a stage's stored checkpoints and packs expect.

    The vocabulary size affects the random initialisation of every weight of a new model.
    """
    return without_added_markers(text) if continues_first_release(task) else text
