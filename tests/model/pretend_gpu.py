"""A pretend GPU that can train and run whole jobs, and that counts operators, waits and memory.

    with pretend_gpu() as gpu:
        model.to("cuda")(batch.to("cuda")).backward()
    print(gpu.waits, gpu.operators.total(), gpu.allocated)

Its tensors are ordinary CPU tensors, so autograd and optimizers work. The GPU remembers which storages it
holds, and makes their tensors report `cuda:0` to Python. It applies the rules of `cuda_rules.py` to every
operator, also in backward passes. In `pretend_cuda.py`, torch's C++ code sees CUDA tensors too, which is
closer to the truth but rules out backward passes.

Kernels are not simulated: compiled functions run uncompiled, and FlexAttention uses a dense mask. CUDA graphs
are simulated by `pretend_graphs.py`. Only the thread that entered the context sees the GPU.
"""

from __future__ import annotations

import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import cache
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import torch
from tests.model.cuda_rules import (
    aten,
    compute_on_cpu,
    find_calling_line,
    find_tensors,
    refuse_mixed_devices,
    waits_for_gpu,
)
from tests.model.pretend_graphs import PretendGraph
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention
from torch.overrides import TorchFunctionMode, redispatch_function
from torch.utils._python_dispatch import TorchDispatchMode

CUDA = torch.device("cuda", 0)

_ATTRIBUTES = {"device": CUDA, "is_cuda": True, "is_cpu": False}
_FROM_PYTHON_DATA = {"tensor", "as_tensor", "asarray", "new_tensor"}
_AUTOCAST_TO_FP32 = {"group_norm", "layer_norm", "rms_norm", "softmax", "log_softmax", "sum", "pow", "exp"}
"""The functions that our networks use, and that autocast runs in fp32 on a GPU but not on a CPU."""
_HALVES = (torch.bfloat16, torch.float16)
_COMPOSITE = torch._C.DispatchKey.CompositeImplicitAutograd


@dataclass
class PretendGpu:
    """A pretend card, with its counters. Change `memory` at any time to provoke out-of-memory errors."""

    name: str = "NVIDIA GeForce RTX 4090"
    capability: tuple[int, int] = (8, 9)
    memory: int = 24 * 2**30
    waits: Counter[str] = field(default_factory=Counter)
    """How often the CPU has waited for the GPU (host synchronisations), by line of code."""
    operators: Counter[str] = field(default_factory=Counter)
    """How often each operator has run on the GPU. Views and allocations do not count."""
    cpu_operators: Counter[str] = field(default_factory=Counter)
    """How often each operator has run on CPU tensors alone, counted in the same way."""
    allocated: int = 0
    """The bytes of the tensors that exist."""
    reserved: int = 0
    """The bytes that torch's caching allocator would hold: the peak since the last `empty_cache`."""
    watch: Callable[[int, int], None] | None = None
    """A function that is called at every operator, view or wait, with its counts of operators and waits."""
    capture: PretendGraph | None = None
    """The CUDA graph that is being captured."""
    _storages: set[int] = field(default_factory=set)

    def holds(self, tensor: Tensor) -> bool:
        """Return whether a tensor is on this GPU."""
        return tensor.untyped_storage()._cdata in self._storages

    def place(self, tensor: Tensor) -> None:
        """Put a new tensor on this GPU, or raise torch's out-of-memory error."""
        storage = tensor.untyped_storage()
        # A pretend graph keeps all its temporary tensors, whereas real graphs reuse their memory.
        key, size = storage._cdata, 0 if self.capture else storage.nbytes()
        if key in self._storages or tensor.is_meta:
            return
        if self.allocated + size > self.memory:
            raise torch.OutOfMemoryError(f"CUDA out of memory. Tried to allocate {size} bytes")
        self._storages.add(key)
        weakref.finalize(storage, self._free, key, size).atexit = False
        self.allocated += size
        self.reserved = max(self.reserved, self.allocated)

    def _free(self, key: int, size: int) -> None:
        self._storages.remove(key)
        self.allocated -= size

    def _describe_saved_tensor(self, tensor: Tensor) -> dict[str, Any]:
        """Return the metadata that gradient checkpointing compares between a tensor and its recomputation.

        torch saves tensors inside its own calls, where `_Functions` is inactive and `device` says `cpu`.
        """
        device = CUDA if self.holds(tensor) else tensor.device
        return {"shape": tensor.shape, "dtype": tensor.dtype, "device": device}

    def _synchronize(self, *_: Any) -> None:
        self.waits[find_calling_line()] += 1
        if self.watch:
            self.watch(0, 1)

    def _empty_cache(self) -> None:
        self.reserved = self.allocated

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Make `torch.cuda` describe this GPU. Tensors can use it only inside `computing`."""
        major, minor = self.capability
        properties = SimpleNamespace(name=self.name, major=major, minor=minor, total_memory=self.memory)
        replacements: dict[str, Callable[..., Any]] = {
            "cuda.is_available": lambda: True,
            "cuda.is_initialized": lambda: True,
            "cuda.device_count": lambda: 1,
            "cuda.current_device": lambda: 0,
            "cuda.get_device_name": lambda *_: self.name,
            "cuda.get_device_capability": lambda *_: self.capability,
            "cuda.get_device_properties": lambda *_: properties,
            "cuda.is_bf16_supported": lambda including_emulation=True: including_emulation or major >= 8,
            "cuda.is_current_stream_capturing": lambda: False,
            "cuda.CUDAGraph": lambda: PretendGraph(self),
            "cuda.Stream": lambda *_: "stream",
            "cuda.stream": nullcontext,
            "cuda.synchronize": self._synchronize,
            "cuda.empty_cache": self._empty_cache,
            "cuda.memory_allocated": lambda *_: self.allocated,
            "cuda.memory_reserved": lambda *_: self.reserved,
            "cuda.max_memory_allocated": lambda *_: self.reserved,
            "cuda.mem_get_info": lambda *_: (self.memory - self.reserved, self.memory),
            "cuda.manual_seed_all": lambda _seed: None,
            "cuda._lazy_init": lambda: None,
            "_C._cuda_clearCublasWorkspaces": lambda: None,
            "accelerator.is_available": lambda: False,  # Otherwise, optimizers ask the driver for a stream.
        }
        with ExitStack() as stack:
            for name, replacement in replacements.items():
                stack.enter_context(patch(f"torch.{name}", replacement, create=True))
            yield

    @contextmanager
    def computing(self) -> Iterator[None]:
        """Let this thread put tensors on the GPU. Every call of torch is slower meanwhile."""
        operators = _Operators(self)
        with (
            patch("torch.nn.attention.flex_attention.flex_attention", _flex_attention),
            patch("torch._C._group_tensors_by_device_and_dtype", _group_tensors),
            patch.dict(
                "torch.utils.checkpoint._allowed_determinism_checks_to_fns",
                default=self._describe_saved_tensor,
            ),
            # Jobs change these switches for their whole process.
            torch.backends.cudnn.flags(enabled=True),
            torch.compiler.set_stance("force_eager"),
            operators,
            _Functions(self, operators),
        ):
            yield


@contextmanager
def pretend_gpu(**card: Any) -> Iterator[PretendGpu]:
    """Make `cuda` available in the block. The keywords set the GPU's `name`, `capability` and `memory`."""
    gpu = PretendGpu(**card)
    with gpu.installed(), gpu.computing():
        yield gpu


class _Functions(TorchFunctionMode):
    """Replaces `cuda` with `cpu` in Python's calls of torch, and tells `_Operators` what was meant."""

    def __init__(self, gpu: PretendGpu, operators: _Operators) -> None:
        super().__init__()
        self._gpu, self._operators = gpu, operators

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = getattr(function, "__name__", ""), kwargs or {}
        if name == "__get__":
            attribute = getattr(function.__self__, "__name__", "")
            is_replaced = attribute in _ATTRIBUTES and self._gpu.holds(args[0])
            return _ATTRIBUTES[attribute] if is_replaced else function(*args)
        if name in ("_parse_to", "device"):
            return function(*args, **kwargs)
        if name in ("cpu", "cuda"):
            return self._move(args[0], name, non_blocking=kwargs.get("non_blocking", False))
        if name in ("to", "type_as"):
            return self._move(*args, **kwargs)
        if name == "pin_memory":
            return args[0].clone()
        if name in ("backward", "grad"):  # Backward passes run Python code too, so this mode stays active.
            with self._operators.calling(reads_gpu=self._holds_any(args)), self:
                return redispatch_function(function, types, args, kwargs)
        return self._call(name, function, args, kwargs)

    def _holds_any(self, arguments: Any) -> bool:
        return any(map(self._gpu.holds, find_tensors(arguments)))

    def _call(self, name: str, function: Any, args: Any, kwargs: dict[str, Any]) -> Any:
        reads_gpu, to_gpu = self._holds_any((args, kwargs)), None
        kwargs = {key: value for key, value in kwargs.items() if key != "pin_memory"}
        if kwargs.get("device") is not None:
            to_gpu = torch.device(kwargs["device"]).type == "cuda"
            kwargs["device"] = "cpu" if to_gpu else kwargs["device"]
        if name in _FROM_PYTHON_DATA and (reads_gpu if to_gpu is None else to_gpu):
            made = function(*args, **kwargs)
            return self._move(made.detach(), CUDA).requires_grad_(made.requires_grad)
        if reads_gpu and name in ("numpy", "__array__") and not kwargs.get("force"):
            raise TypeError("can't convert cuda:0 device type tensor to numpy. Use Tensor.cpu() first.")
        if reads_gpu and name in ("numpy", "tolist"):
            return function(self._move(args[0], "cpu"), **kwargs)
        if reads_gpu and name == "__deepcopy__":
            return args[0].detach().clone().requires_grad_(args[0].requires_grad)
        if reads_gpu and name in _AUTOCAST_TO_FP32 and torch.is_autocast_enabled("cuda"):
            args = [x.float() if isinstance(x, Tensor) and x.dtype in _HALVES else x for x in args]
        has_autocast = reads_gpu and (torch.is_autocast_enabled("cuda") or torch.is_autocast_enabled("cpu"))
        with (
            self._operators.calling(reads_gpu, to_gpu),
            _autocast_as_on_gpu() if has_autocast else nullcontext(),
        ):
            return function(*args, **kwargs)

    def _move(self, tensor: Tensor, *args: Any, copy: bool = False, **kwargs: Any) -> Tensor:
        """Do what `Tensor.to` does. A tensor that changes its device is copied."""
        device, dtype, non_blocking, memory_format = torch._C._nn._parse_to(*args, **kwargs)
        if self._holds_any(args):  # The argument is a tensor to imitate.
            device = CUDA
        is_on_gpu = self._gpu.holds(tensor)
        to_gpu = is_on_gpu if device is None else device.type == "cuda"
        with self._operators.calling(is_on_gpu, to_gpu):
            return tensor.to(
                device="cpu" if to_gpu else device,
                dtype=dtype,
                non_blocking=non_blocking,
                copy=copy or to_gpu != is_on_gpu,
                memory_format=memory_format or torch.preserve_format,
            )


class _Operators(TorchDispatchMode):
    """Checks and counts each ATen operator, and puts its results on the GPU if they belong there."""

    def __init__(self, gpu: PretendGpu) -> None:
        super().__init__()
        self._gpu = gpu
        self._call: tuple[bool, bool | None] = (False, None)

    @contextmanager
    def calling(self, reads_gpu: bool, to_gpu: bool | None = None) -> Iterator[None]:
        """Describe the Python call whose operators run in the block.

        Args:
            reads_gpu: whether an argument is on the GPU. The call's temporary tensors are then created there.
            to_gpu: whether the caller asked for a result on the GPU, or None if it named no device.
        """
        outer, self._call = self._call, (reads_gpu, to_gpu)
        try:
            yield
        finally:
            self._call = outer

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        with torch._C.DisableTorchFunction():
            if _is_composite(operation):  # In inference mode, torch has not decomposed it yet.
                with self:
                    return operation._op_dk(_COMPOSITE, *args, **(kwargs or {}))
            if operation.is_view or operation in (aten._unsafe_view.default, aten.detach_.default):
                if self._gpu.watch:
                    self._gpu.watch(0, 0)
                return operation(*args, **(kwargs or {}))
            return self._run(operation, args, kwargs or {})

    def _run(self, operation: Any, args: Any, kwargs: dict[str, Any]) -> Any:
        gpu, inputs, (call_reads_gpu, to_gpu) = self._gpu, find_tensors((args, kwargs)), self._call
        reads_gpu = any(map(gpu.holds, inputs)) if inputs else call_reads_gpu
        if operation is aten.copy_.default:
            to_gpu = gpu.holds(args[0])
        elif to_gpu is None:
            to_gpu = reads_gpu
        refuse_mixed_devices(operation, args, kwargs, gpu.holds, to_gpu)
        if waits := waits_for_gpu(operation, args, kwargs, gpu.holds, to_gpu):
            if gpu.capture:
                raise RuntimeError(f"{operation}: operation not permitted when stream is capturing")
            gpu.waits[find_calling_line()] += 1
        if computes := operation.namespace == "aten" and "empty" not in operation.__name__:
            (gpu.operators if reads_gpu or to_gpu else gpu.cpu_operators)[operation.__name__] += 1
        if gpu.watch:
            gpu.watch(int(computes and (reads_gpu or to_gpu)), int(waits))
        result = compute_on_cpu(operation, args, kwargs)
        if to_gpu and not operation._schema.is_mutable:
            for tensor in find_tensors(result):
                gpu.place(tensor)
        if gpu.capture and (reads_gpu or to_gpu):
            gpu.capture.record(operation, args, kwargs, result)
        return result


@cache
def _is_composite(operation: Any) -> bool:
    """Return whether torch implements an operator only by calling other operators."""
    has_kernel = torch._C._dispatch_has_kernel_for_dispatch_key
    name = operation.name()
    return operation.namespace == "aten" and has_kernel(name, _COMPOSITE) and not has_kernel(name, "CPU")


@contextmanager
def _autocast_as_on_gpu() -> Iterator[None]:
    """Give the CPU, which does the GPU's arithmetic, the autocast settings of the GPU."""
    enabled, dtype = torch.is_autocast_enabled("cpu"), torch.get_autocast_dtype("cpu")
    torch.set_autocast_enabled("cpu", torch.is_autocast_enabled("cuda"))
    torch.set_autocast_dtype("cpu", torch.get_autocast_dtype("cuda"))
    try:
        yield
    finally:
        torch.set_autocast_enabled("cpu", enabled)
        torch.set_autocast_dtype("cpu", dtype)


def _group_tensors(
    tensors: Any, with_indices: bool = False, group: Any = torch._C._group_tensors_by_device_and_dtype
) -> dict[Any, Any]:
    """Group tensors for optimizers and gradient clipping, under the devices that Python sees."""
    groups = group(tensors, with_indices).items()
    return {(lists[0][0].device, dtype): (lists, indices) for (_, dtype), (lists, indices) in groups}


def _flex_attention(*heads: Tensor, block_mask: Any, kernel_options: Any = None, **options: Any) -> Tensor:
    places = torch.arange(heads[0].shape[2], device=heads[0].device)
    mask = block_mask.mask_mod(None, None, places[:, None], places[None, :])
    return scaled_dot_product_attention(*heads, mask, **options)
