"""Estimate and print the GPU and host memory of a recipe's jobs, for `nextscale plan`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nextscale.jobs.plan.estimate.gpu_cards import Card, Hardware
    from nextscale.jobs.plan.estimate.memory_fit import Fit
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.jobs.recipe import Recipe


@dataclass(frozen=True)
class Memory:
    """The estimated GPU and host memory of a recipe's jobs on the given hardware."""

    hardware: Hardware
    fits: list[Fit]
    unknown: list[str]
    """The keys of the assets that may use a GPU, but whose memory use cannot be estimated."""

    @property
    def warnings(self) -> list[str]:
        """The warnings about jobs that barely fit into memory, or that a run would reject as too large."""
        return [fit.warning for fit in self.fits if fit.warning]

    def as_json(self) -> dict[str, Any]:
        """Return the hardware and each asset's memory estimate as JSON values, with sizes in GiB."""
        rows = [
            {"asset": fit.name, **asdict(fit.need), "chosen": fit.chosen, "fits": fit.problem is None}
            for fit in self.fits
        ]
        precision = self.hardware.card.precision
        return asdict(self.hardware) | {"precision": precision, "assets": rows, "not_counted": self.unknown}

    def print(self) -> None:
        """Print a table with each asset's GPU and host memory, and the options chosen to make it fit."""
        from nextscale.pipelines.api.console import make_console, start_table

        hardware = self.hardware
        card = f"{hardware.card}{', assumed; see --card' if hardware.is_assumed else ''}"
        here = min(hardware.gpus, hardware.gpus_per_host)
        print(f"\nMemory, estimated: {hardware.gpus:,} x {card}; {here} per host; {hardware.card.precision}")
        table = start_table(
            ("asset", "chosen to fit"), ("GiB on\neach GPU", "of the\ncard", "GiB on\neach host")
        )
        for fit in self.fits:
            chosen = "\n".join(option.rpartition(".")[2] for option in fit.chosen)
            figures = (
                f"{fit.need.gpu:,.1f}",
                f"{fit.need.gpu / hardware.card.gib:.0%}",
                f"{fit.need.host:,.0f}",
            )
            table.add_row(fit.name, chosen, *figures, style="red" if fit.problem else None)
        make_console().print(table)
        if self.unknown:
            print(f"not counted: {', '.join(self.unknown)}")


def hardware_for(recipe: Recipe, card: Card | None, gpus: int) -> Hardware:
    """Return the hardware to plan for: `gpus` GPUs of type `card`, else this machine's type, else H100."""
    from nextscale.infra.hardware.machines import local_gpus, this_machine
    from nextscale.jobs.plan.estimate.gpu_cards import H100, Hardware
    from nextscale.jobs.plan.preflight.memory import hardware_of

    if card:
        return Hardware(card, gpus)
    is_here = recipe.launcher == "in_process" and local_gpus()
    found = hardware_of(recipe, [this_machine()] if is_here else [], is_cluster=False)
    return replace(found or Hardware(H100, gpus, is_assumed=True), gpus=gpus)


def plan_memory(recipe: Recipe, works: Sequence[Work], hardware: Hardware) -> tuple[Memory, list[Work]]:
    """Estimate the memory of each asset that may use a GPU, choosing options that make it fit.

    Also return `works`, with the extra compute of gradient checkpointing added wherever that was chosen.
    """
    from nextscale.jobs.plan.estimate.memory_fit import Fitter

    fitter, memory, changed = Fitter(recipe, hardware), Memory(hardware, [], []), []
    for work in works:
        fits = fitter.fit(work.step.key, work.step.settings)[1] if work.step.gpus != 0 else None
        memory.fits.extend(fits or ())
        memory.unknown.extend([work.step.key] if fits == [] else [])
        again = any("gradient_checkpointing" in option for fit in fits or () for option in fit.chosen)
        passes = tuple((times * 4 / 3, one) for times, one in work.passes)
        changed.append(replace(work, passes=passes) if again else work)
    return memory, changed
