"""A simulated Apple GPU for tests: tensors that say `mps:0`, with real values in the CPU's memory.

    with pretend_mps() as problems:
        nextscale.load("builtin", device="mps").generate("a red circle")
    assert not problems

The code takes the branches that it takes on a Mac. Mixing devices raises an error, and `problems` collects
the operations that `mps_limits.py` rules out. Faults in Apple's kernels can only be found on a real Mac.

Write `to("mps:0")`, because without an index, `to` asks the borrowed device guard and moves to `meta`.
"""

import ctypes
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
import torch
from tests.model.cuda_rules import find_tensors, refuse_mixed_devices
from tests.model.mps_limits import find_function_problems, find_operator_problems
from tests.model.pretend_cuda import _mapped
from torch import Tensor
from torch.nn.functional import multi_head_attention_forward, scaled_dot_product_attention
from torch.overrides import TorchFunctionMode, resolve_name
from torch.utils._python_dispatch import TorchDispatchMode, return_and_correct_aliasing


class MpsTensor(Tensor):
    __torch_function__ = torch._C._disabled_torch_function_impl

    @staticmethod
    def __new__(cls, values):
        layout = {"strides": values.stride(), "storage_offset": values.storage_offset()}
        made = Tensor._make_wrapper_subclass(cls, values.shape, dtype=values.dtype, device="mps:0", **layout)
        made.on_cpu = values
        return made

    def tolist(self):
        return self.on_cpu.tolist()

    @classmethod
    def __torch_dispatch__(cls, operator, _types, args=(), kwargs=None):
        raise RuntimeError(f"{operator}: outside of pretend_mps() there is no MPS device")


def _is_on_mps(tensor):
    return isinstance(tensor, MpsTensor)


def _select_on_mps(*values):
    return [one for one in find_tensors(values) if _is_on_mps(one)]


class _Operators(TorchDispatchMode):
    """Runs all operators on the CPU, checks them, and marks the results that would be on MPS."""

    def __init__(self, problems):
        super().__init__()
        self.problems = problems

    def __torch_dispatch__(self, operator, _types, args=(), kwargs=None):
        kwargs = dict(kwargs or {})
        inputs = _select_on_mps(args, kwargs)
        writes_mps = _is_on_mps(args[0]) if operator is torch.ops.aten.copy_.default else bool(inputs)
        if kwargs.get("device") is not None:
            writes_mps = torch.device(kwargs["device"]).type == "mps"
            kwargs["device"] = torch.device("cpu") if writes_mps else kwargs["device"]
        refuse_mixed_devices(operator, args, kwargs, _is_on_mps, to_gpu=False)
        plain_args, plain_kwargs = _mapped(lambda x: getattr(x, "on_cpu", x), (args, kwargs))
        result = operator(*plain_args, **plain_kwargs)
        if writes_mps:
            result = _mapped(MpsTensor, result)
        if on_mps := inputs + _select_on_mps(result):
            self.problems.update(find_operator_problems(operator, args, kwargs, on_mps))
        return (
            return_and_correct_aliasing(operator, args, kwargs, result) if inputs and writes_mps else result
        )


class _Functions(TorchFunctionMode):
    """Checks the calls of torch's Python functions, by whose names torch lists the failures on MPS."""

    def __init__(self, problems):
        super().__init__()
        self.problems = problems

    def __torch_function__(self, function, _types, args=(), kwargs=None):
        kwargs = kwargs or {}
        if inputs := _select_on_mps(args, kwargs):
            name = (resolve_name(function) or "").removeprefix("torch.").removeprefix("Tensor.")
            self.problems.update(find_function_problems(name, kwargs, inputs[0].dtype))
        if inputs and function in (scaled_dot_product_attention, multi_head_attention_forward):
            # Only a build for macOS can select MPS's own attention kernel.
            refuse_mixed_devices(function, args, kwargs, _is_on_mps, to_gpu=False)
            plain_args, plain_kwargs = _mapped(Tensor.cpu, (args, kwargs))
            return _mapped(lambda x: x.to(inputs[0].device), function(*plain_args, **plain_kwargs))
        return function(*args, **kwargs)


@contextmanager
def _borrow_device_guard():
    """Give MPS the meta device's guard, which does nothing. torch refuses a device that has no guard."""
    library = ctypes.CDLL(str(Path(torch.__file__).parent / "lib/libc10.so"))
    mps, meta = torch.autograd.DeviceType.MPS.value, torch.autograd.DeviceType.Meta.value
    guards = (ctypes.c_void_p * (max(mps, meta) + 1)).in_dll(
        library, "_ZN3c104impl26device_guard_impl_registryE"
    )
    guards[mps] = guards[meta]
    try:
        yield
    finally:
        guards[mps] = None


@contextmanager
def pretend_mps():
    """Allow tensors on `mps`, and yield the set of problems."""
    if torch.backends.mps.is_built():
        pytest.skip("this build of torch has a real MPS backend")
    problems, lifts = set(), torch._C._only_lift_cpu_tensors()
    overwrites = torch.__future__.get_overwrite_module_params_on_conversion()
    torch._C._set_only_lift_cpu_tensors(True)  # `torch.tensor` then copies to the device like `to`.
    torch.__future__.set_overwrite_module_params_on_conversion(True)
    try:
        with (
            _borrow_device_guard(),
            patch("torch.inference_mode", torch.no_grad),  # Tensors like these have no views in that mode.
            _Operators(problems),
            _Functions(problems),
        ):
            yield problems
    finally:
        torch._C._set_only_lift_cpu_tensors(lifts)
        torch.__future__.set_overwrite_module_params_on_conversion(overwrites)
