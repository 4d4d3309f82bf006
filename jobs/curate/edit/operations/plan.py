"""Plan which edits to make from which pictures: tasks that a picture allows, close to the target's weights.

The quota of a task is its weight's share of all planned edits, by largest remainders, among the tasks that
some picture of the tar allows. Pictures that allow few tasks choose first, each taking the task with the most
quota left. The plan depends only on the ids of this tar's pictures, the seed and the weights.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from nextscale.infra.document import format_id
from nextscale.jobs.curate.edit.operations.cutouts import CUTOUT_TASKS
from nextscale.jobs.curate.edit.operations.material import Kind, Material
from nextscale.jobs.curate.edit.operations.whole import WHOLE_TASKS
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.quotas import lot, share_out
from nextscale.jobs.sources.settings import EditTask


@dataclass(frozen=True)
class Planned:
    """A planned edit: number `number` of a picture."""

    material: Material
    number: int
    task: EditTask

    @property
    def source(self) -> str:
        """Its place, which is as unique as the picture's."""
        return f"{self.material.source}#edit-{self.number}"

    @property
    def maker(self) -> Kind:
        """How it is made."""
        is_whole = self.material.kind == "cutout" and self.task not in CUTOUT_TASKS
        return "picture" if is_whole else self.material.kind


def plan_edits(
    materials: Sequence[Material], per_picture: float, weights: Mapping[str, float], seed: int
) -> list[Planned]:
    """Plan the edits of one tar's pictures, in their order. No picture gets the same task twice."""
    possible = {one.sample_id: _tasks(one, weights, seed) for one in materials}
    slots = [
        (one, number)
        for one in materials
        for number in range(min(_edits(one, per_picture, seed), len(possible[one.sample_id])))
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
    """The random generator for the details of a picture's edit of this task."""
    return random.Random(f"synthetic {seed} {format_id(material.sample_id)} {task}")


def _tasks(material: Material, weights: Mapping[str, float], seed: int) -> frozenset[EditTask]:
    """The tasks that a picture allows and that have weight."""
    allowed: Iterable[EditTask] = TASKS
    if material.scene is not None:
        allowed = [
            task for task in TASKS if oracle().can_edit(material.scene, task, edit_rng(seed, material, task))
        ]
    elif material.kind == "picture":
        allowed = WHOLE_TASKS
    return frozenset(task for task in allowed if weights.get(task, 0.0) > 0)


def _edits(material: Material, per_picture: float, seed: int) -> int:
    """How many edits to make from a picture."""
    whole = int(per_picture)
    drawn = int.from_bytes(lot(seed, material.sample_id, "count"), "big") / 2**64
    return whole + (drawn < per_picture - whole)
