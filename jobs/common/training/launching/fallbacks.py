"""Restart a training loop in a slower way that gives the same result, if the fast way has failed.

One process cannot repeat a step by itself, because the others already wait in its collective operations. The
whole loop is therefore started again, and resumes from its last checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import is_out_of_memory
from nextscale.jobs.common.training.launching.out_of_memory import is_gpu_shortage
from nextscale.jobs.common.training.process_group import Ending, World
from nextscale.model.transformer.network.kernels import without_compiler

_COMPILER_PACKAGES = ("torch._dynamo", "torch._inductor", "triton")
_RESUMES = "training continues from its last checkpoint"


class CompilerError(UserError):
    """A failure of torch's compiler or of Triton, which restarting the same code would not cure."""


@dataclass(frozen=True)
class FallibleLoop[T]:
    """A training loop, with the fast ways that it has had to give up. It can be pickled for the workers."""

    loop: Callable[[World, T], Ending]
    fills_gpu: bool
    """Whether the loop uses more GPU memory than it needs, unless its `World` has `saves_memory`."""
    saves_memory: bool = False
    compiles: bool = True

    def __call__(self, world: World, task: T) -> Ending:
        """Run the loop in one process.

        Raises:
            CompilerError: the compiler has failed.
        """
        world = replace(world, saves_memory=self.saves_memory)
        if not self.compiles:
            with without_compiler():
                return self.loop(world, task)
        try:
            return self.loop(world, task)
        except Exception as error:
            if not type(error).__module__.startswith(_COMPILER_PACKAGES) or is_out_of_memory(error):
                raise
            reason = str(error).strip().partition("\n")[0][:200] or type(error).__name__
            raise CompilerError(f"torch's compiler failed ({reason})", "training") from error

    def fall_back(self, error: Exception) -> tuple[FallibleLoop[T], str] | None:
        """Return the loop to run after an error and a line that says so, or None if no other way is left."""
        if isinstance(error, CompilerError) and self.compiles:
            return replace(self, compiles=False), f"{error.what}; {_RESUMES}, more slowly, without compiling"
        if self.fills_gpu and not self.saves_memory and is_out_of_memory(error) and is_gpu_shortage(error):
            line = f"a GPU ran out of memory; {_RESUMES}, with the smallest micro-batches"
            return replace(self, saves_memory=True), line
        return None
