"""Provide what the trainings with plain torch optimizers have in common. The transformer uses an `Engine`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.divergence import is_sound
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.common.training.reporting.publish import Row, finish_training


class PlainTrainer:
    """The base of a `Trainer` whose checkpoints no other run shares. `title` names the training in errors."""

    def __init__(self, world: World, task: Task[Any], title: str) -> None:
        self._world, self._output, self._title = world, Output(task.output), title
        self.checkpoints = Checkpoints(task.output, world, lambda _: task.origin)

    def diverged(self, step: int, what: str) -> UserError:
        """Build the error that reports divergence at `step`, and advises a lower learning rate."""
        return UserError(f"{what} at step {step + 1}", self._title, "Lower learning_rate")

    def _publish(
        self, save: Callable[[str], object], rows: list[Row], counts: Counts, metadata: dict[str, Any]
    ) -> None:
        """Publish the weights that `save` writes into a folder, then the metrics, and then the receipt."""
        with storage.temporary_folder(self._output.uri) as folder:
            save(folder)
            finish_training(self._output, folder, rows, counts, metadata)


def update_weights(
    weights: Iterable[Tensor],
    optimizers: Sequence[Optimizer],
    rate: float,
    clip: float,
    most_norm: float = math.inf,
) -> float:
    """Clip the gradient's norm to `clip`, step the optimizers, and free the gradient. Return the norm before.

    The step is skipped if the norm is above `most_norm` or not finite.
    """
    norm = float(nn.utils.clip_grad_norm_(weights, clip))
    for optimizer in optimizers:
        for group in optimizer.param_groups:
            group["lr"] = rate
        if is_sound(norm, most_norm):
            optimizer.step()
        optimizer.zero_grad()
    return norm


def moments(module: nn.Module, optimizer: Optimizer) -> Iterator[tuple[str, Tensor]]:
    """Yield the optimizer's state tensors under the names `<parameter>/<state key>`, in parameter order."""
    for name, parameter in module.named_parameters():
        for moment, value in optimizer.state.get(parameter, {}).items():
            yield f"{name}/{moment}", value


def restore_moments(module: nn.Module, optimizer: Optimizer, tensors: Mapping[str, Tensor]) -> None:
    """Load an optimizer's state from the tensors named `<parameter>/<state key>`, as `moments` yields them.

    Other entries in `tensors` are ignored.
    """
    names = {parameter: name for name, parameter in module.named_parameters()}
    numbers = {
        names[p]: n for n, p in enumerate(p for group in optimizer.param_groups for p in group["params"])
    }
    state: dict[int, dict[str, Tensor]] = {}
    for key in tensors:
        name, _, moment = key.partition("/")
        if moment and name in numbers:
            state.setdefault(numbers[name], {})[moment] = tensors[key]
    optimizer.load_state_dict(optimizer.state_dict() | {"state": state})
