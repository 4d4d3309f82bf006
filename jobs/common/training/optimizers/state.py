"""Save and restore the state of a torch optimizer as tensors that are keyed by parameter name."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from torch import Tensor, nn
from torch.optim import Optimizer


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
