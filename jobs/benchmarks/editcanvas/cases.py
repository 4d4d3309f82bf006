"""Turn EditCanvas samples into benchmark cases, which are judged with GEdit's and OmniContext's rubrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from nextscale.infra.files import storage
from nextscale.jobs.benchmarks.editcanvas.samples import MAX_BYTES, id_of, read_samples
from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES
from nextscale.jobs.benchmarks.settings import CanvasPromptSettings
from nextscale.jobs.benchmarks.suite import Case, with_facts
from nextscale.jobs.benchmarks.suites import gedit, omnicontext


def read_cases(
    settings: CanvasPromptSettings, folder: str, left_out: Counter[str]
) -> Iterator[tuple[Case, list[bytes]]]:
    """Yield a benchmark case with its image for each sample in a folder that passes the user's review.

    Args:
        left_out: a counter that receives the number of skipped samples, by reason.

    Raises:
        UserError: the folder is damaged.
    """
    edits = gedit._rubrics(Path(settings.repository).expanduser())
    subjects = omnicontext._rubrics(Path(settings.subject_repository).expanduser())
    seen = set[str]()
    for sample in read_samples(folder):
        id_ = id_of(sample, image := storage.read_bytes(storage.join(folder, sample.image), MAX_BYTES))
        if id_ in seen:
            left_out["exact_duplicate"] += 1
        elif settings.decisions.get(id_) == "rejected":
            left_out["rejected_in_review"] += 1
        elif settings.only_accepted and id_ not in settings.decisions:
            left_out["not_reviewed"] += 1
        else:
            if CATEGORIES[sample.category].paradigm == "Edit":
                questions = with_facts(edits(sample.instruction), protocol=settings.protocol)
            else:
                questions = with_facts(subjects(sample.instruction, ""), protocol="omnicontext")
            questions = with_facts(questions, task=sample.task)
            yield Case(id=id_, group=sample.category, prompt=sample.instruction, questions=questions), [image]
        seen.add(id_)
