"""A GPU that is not there, for torch's compiler: Inductor writes its kernels and Triton builds them.

Tensors are fake: they have shapes and no values. The code that Inductor generates runs with all its
allocations, but launches nothing unless `Values` computes beside it. Much of torch is changed for this, so it
needs a process of its own.
"""

from __future__ import annotations

import ctypes
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

import torch
import triton
from torch._dynamo.device_interface import CudaInterface, caching_worker_device_properties
from torch._inductor.runtime.hints import DeviceProperties
from torch._inductor.runtime.triton_heuristics import CachingAutotuner
from torch._inductor.utils import clear_caches
from torch._subclasses import FakeTensor, FakeTensorMode
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes
from torch.utils._pytree import tree_leaves, tree_map_only
from triton._C.libtriton import ir, nvidia, passes
from triton.backends.compiler import GPUTarget
from triton.backends.nvidia.compiler import get_ptx_version_from_options
from triton.compiler import ASTSource, make_backend


@dataclass(frozen=True)
class Card:
    """What kernels depend on, from the table of compute capabilities in NVIDIA's CUDA programming guide."""

    capability: int
    multiprocessors: int
    threads: int
    """Of a multiprocessor."""
    shared_kib: int
    """The most shared memory that a block can have."""

    def properties(self):
        return SimpleNamespace(
            name="fake",
            major=self.capability // 10,
            minor=self.capability % 10,
            multi_processor_count=self.multiprocessors,
            max_threads_per_multi_processor=self.threads,
            max_threads_per_block=1024,
            regs_per_multiprocessor=2**16,
            warp_size=32,
            shared_memory_per_block_optin=1024 * self.shared_kib,
            shared_memory_per_multiprocessor=1024 * (self.shared_kib + 1),
            total_memory=24 * 2**30,
            L2_cache_size=6 * 2**20,
            gcnArchName="",
        )


CARDS = {
    70: Card(70, 80, 2048, 96),  # V100
    75: Card(75, 40, 1024, 64),  # T4
    80: Card(80, 108, 2048, 163),  # A100
    86: Card(86, 82, 1536, 99),  # RTX 3090
    89: Card(89, 128, 1536, 99),  # RTX 4090
    90: Card(90, 132, 2048, 227),  # H100
    100: Card(100, 148, 2048, 227),  # B200
    120: Card(120, 170, 1536, 99),  # RTX 5090
}


def build_binary(tuner, config):
    """Compile one of Inductor's kernels to machine code, and return Triton's `CompiledKernel`."""
    return tuner._precompile_config(config).kernel


def allocate_memory(tuner, config):
    """Compile one of Inductor's kernels only until Triton has allocated its memory, and return the sizes.

    The remaining stages, LLVM and ptxas, take most of the time and do not change the sizes.
    """
    meta = tuner._create_compile_meta(config)
    source = ASTSource(tuner.fn, meta["signature"], meta["constants"], meta["configs"][0])
    target = GPUTarget("cuda", meta["cc"], 32)
    backend, context = make_backend(target), ir.context()
    options = backend.parse_options(tuner._create_compile_options(config, meta))
    ir.load_dialects(context)
    backend.load_dialects(context)
    functions = backend.get_codegen_implementation(options)
    module = source.make_ir(target, options, functions, backend.get_module_map(), context)
    module = backend.make_ttgir(backend.make_ttir(module, {}, options, target.arch), {}, options, target.arch)
    # These are the first passes of the next stage, `make_llir`.
    manager = ir.pass_manager(context)
    passes.ttgpuir.add_combine_tensor_select_and_if(manager)
    passes.ttgpuir.add_allocate_warp_groups(manager, False)
    passes.convert.add_scf_to_cf(manager)
    passes.gluon.add_inliner(manager)
    version = get_ptx_version_from_options(options, target.arch)
    nvidia.passes.ttgpuir.add_allocate_shared_memory_nv(manager, target.arch, version)
    nvidia.passes.ttnvgpuir.add_allocate_tensor_memory(manager)
    manager.run(module, "allocate_memory")
    return {
        "name": source.name,
        "capability": target.arch,
        "shared": module.get_int_attr("ttg.shared"),
        "tensor_columns": module.get_int_attr("ttg.tensor_memory_size") or 0,
    }


@contextmanager
def fake_gpu(library, card, build=build_binary):
    """Tensors on `cuda` are fake, and compiled for a card. Yields a list that collects the built kernels.

    `library` is `one_device.cpp`, compiled. `build(tuner, config)` builds one kernel, and None builds
    nothing. A process may use several cards, one after the other.
    """
    ctypes.CDLL(library)
    torch.compiler.reset()
    clear_caches()
    DeviceProperties.create.cache_clear()
    kernels, properties = [], card.properties()

    def precompile(tuner, *_, **__):
        if build:
            kernels.extend(build(tuner, config) for config in tuner.configs)

    guards = "torch._C._dynamo.guards"
    replaced = {
        "torch.cuda._lazy_init": lambda: None,
        "torch.cuda.current_device": lambda: 0,
        "torch.Tensor.pin_memory": lambda tensor: tensor.clone(),
        "torch.cuda.set_device": lambda _: None,
        "torch.cuda._DeviceGuard": lambda _: nullcontext(),
        "torch.cuda.get_device_properties": lambda *_: properties,
        "torch.cuda.get_device_capability": lambda *_: (properties.major, properties.minor),
        "torch.cuda.is_bf16_supported": lambda **_: True,
        "torch.cuda.amp.common.amp_definitely_not_available": lambda: False,
        "torch.utils._triton.has_triton": lambda **_: True,
        "torch._inductor.scheduler.has_triton": lambda **_: True,
        "torch._inductor.runtime.triton_helpers.set_driver_to_gpu": lambda: None,
        # What generated code calls in place of operators.
        "torch._C._cuda_getCurrentRawStream": lambda _: 0,
        f"{guards}._empty_strided_cuda": lambda *layout: torch.empty_strided(
            *layout[:2], dtype=layout[2], device="cuda"
        ),
        f"{guards}._reinterpret_tensor": lambda x, size, stride, offset=0: x.as_strided(
            size, stride, x.storage_offset() + offset
        ),
        f"{guards}.copy_if_misaligned": lambda x: x,
        f"{guards}.assert_alignment": lambda *_: None,
    }
    settings = {
        "compile_threads": 1,
        "fx_graph_cache": False,
        "use_static_cuda_launcher": False,
        # These compute on the device, or choose by timing there.
        "joint_graph_constant_folding": False,
        "shape_padding": False,
        "triton.autotune_pointwise": False,
    }
    target = GPUTarget("cuda", card.capability, 32)
    triton.runtime.driver.set_active(
        SimpleNamespace(get_current_target=lambda: target, get_current_device=int)
    )
    caching_worker_device_properties["cuda"] = [properties]
    with ExitStack() as stack:
        for context in [
            *(patch(name, value) for name, value in replaced.items()),
            patch.multiple(CudaInterface, get_device_properties=lambda *_: properties, current_device=int),
            patch.object(CudaInterface, "is_bf16_supported", lambda **_: True),
            patch.multiple(CachingAutotuner, precompile=precompile, run=lambda *_, **__: None),
            torch._inductor.config.patch(settings),
            torch._functorch.config.patch(enable_autograd_cache=False),
            torch.autograd.set_multithreading_enabled(False),
            FakeTensorMode(allow_non_fake_inputs=True),
        ]:
            stack.enter_context(context)
        yield kernels


def move_to_gpu(batch):
    """Copy a pack to the fake GPU. Its supervised positions are found first, while tensors have values."""
    with _disable_current_modes():
        _ = batch.supervised
    return batch.to("cuda")


_LAUNCH = CachingAutotuner.run


class Values(TorchDispatchMode):
    """Inside `fake_gpu`, gives fake tensors values on the CPU: operators compute there, kernels in Triton's
    interpreter. `TRITON_INTERPRET=1` must be set before Triton is imported."""

    supports_higher_order_operators = True

    def __init__(self):
        super().__init__()
        self.launched = []
        self._storages = {}

    @classmethod
    def ignore_compile_internals(cls):
        return True

    def __enter__(self):
        def launch(tuner, *arguments, **options):
            self.launched.append(tuner.inductor_meta["kernel_name"])
            with _disable_current_modes():
                _LAUNCH(tuner, *tree_map_only(FakeTensor, self.of, arguments), **options)

        CachingAutotuner.run = launch
        return super().__enter__()

    def of(self, fake):
        """The values of a fake tensor. Memory that nothing has written holds NaN."""
        storage = fake.untyped_storage()
        with _disable_current_modes():
            if storage._cdata not in self._storages:  # which is kept, so that its address stays its own
                self._storages[storage._cdata] = (
                    storage,
                    torch.full([storage.nbytes()], 255, dtype=torch.uint8),
                )
            real = self._storages[storage._cdata][1].view(fake.dtype)
            return real.as_strided(fake.shape, fake.stride(), fake.storage_offset())

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        result = operator(*args, **(kwargs or {}))
        outputs = [x for x in tree_leaves(result) if isinstance(x, FakeTensor)]
        # `lift_fresh` counts as a view, but makes a fake tensor of a real one, as in `from_numpy`.
        is_view = operator.is_view and operator is not torch.ops.aten.lift_fresh.default
        if outputs and not is_view and "empty" not in operator.__name__:
            args, kwargs = tree_map_only(FakeTensor, self.of, (args, kwargs or {}))
            args, kwargs = tree_map_only(torch.device, lambda _: torch.device("cpu"), (args, kwargs))
            with _disable_current_modes():
                for fake, real in zip(outputs, tree_leaves(operator(*args, **kwargs)), strict=True):
                    self.of(fake).copy_(real)
        return result
