"""Plan which synthetic edits to make from which images, so that the tasks approach the target weights.

All planned edits are split into quotas by weight, with the largest remainder method, among the tasks that at
least one image of the tar allows. Images that allow few tasks choose first, and each takes the task with the
most quota left. The plan depends only on the ids of this tar's images, the seed and the weights.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.edit.operations.cutouts import CUTOUT_TASKS
from nextscale.jobs.curate.edit.operations.material import Kind, Material
from nextscale.jobs.curate.edit.operations.whole import WHOLE_TASKS
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.quotas import lot, share_out
from nextscale.jobs.ingest.sources.settings import EditTask


@dataclass(frozen=True)
class Planned:
    """A planned synthetic edit: the source image, the index among that image's edits, and the task."""

    material: Material
    number: int
    task: EditTask

    @property
    def source(self) -> str:
        """The edit's unique name in the catalogue: the image's name followed by `#edit-<number>`."""
        return f"{self.material.source}#edit-{self.number}"

    @property
    def maker(self) -> Kind:
        """The method that makes the edit: `scene`, `cutout`, or `picture` for an edit of the whole image."""
        is_whole = self.material.kind == "cutout" and self.task not in CUTOUT_TASKS
        return "picture" if is_whole else self.material.kind


def plan_edits(
    materials: Sequence[Material], per_picture: float, weights: Mapping[str, float], seed: int
) -> list[Planned]:
    """Assign edit tasks to the images of one tar, in the images' order. No image gets a task twice."""
    possible = {one.sample_id: _tasks(one, weights, seed) for one in materials}
    slots = [
        (one, number)
        for one in materials
        for number in range(min(_count_edits(one, per_picture, seed), len(possible[one.sample_id])))
    ]
    wanted: dict[str, float] = {
        task: weights[task] for task in TASKS if any(task in tasks for tasks in possible.values())
    }
    left: dict[str, int] = share_out(len(slots), wanted) if wanted else {}
    order = sorted(
        slots, key=lambda slot: (len(possible[slot[0].sample_id]), lot(seed, slot[0].sample_id, slot[1]))
    )
    chosen: dict[tuple[int, int], EditTask] = {}
    for material, number in order:
        tasks = possible[material.sample_id]
        task = max(tasks, key=lambda task: (left[task], lot(seed, material.sample_id, task)))
        possible[material.sample_id] = tasks - {task}
        left[task] -= 1
        chosen[material.sample_id, number] = task
    return [Planned(one, number, chosen[one.sample_id, number]) for one, number in slots]


def edit_rng(seed: int, material: Material, task: EditTask) -> random.Random:
    """Return the seeded random generator that decides the details of one image's edit of one task."""
    return random.Random(f"synthetic {seed} {format_id(material.sample_id)} {task}")


def _tasks(material: Material, weights: Mapping[str, float], seed: int) -> frozenset[EditTask]:
    """Return the edit tasks that are possible for an image and have a positive weight."""
    allowed: Iterable[EditTask] = TASKS
    if material.scene is not None:
        allowed = [
            task for task in TASKS if oracle().can_edit(material.scene, task, edit_rng(seed, material, task))
        ]
    elif material.kind == "picture":
        allowed = WHOLE_TASKS
    return frozenset(task for task in allowed if weights.get(task, 0.0) > 0)


def _count_edits(material: Material, per_picture: float, seed: int) -> int:
    """Return the number of edits for an image: `per_picture`, rounded up or down by a hash of its id."""
    whole = int(per_picture)
    drawn = int.from_bytes(lot(seed, material.sample_id, "count"), "big") / 2**64
    return whole + (drawn < per_picture - whole)
