"""Describe, for a run's summary, how each family's held-out loss changed while the stages trained.

If a loss ended clearly above its best value, the summary offers the model that had the best value.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from nextscale.infra.families import FAMILIES
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.train.held_out.by_family import FamilyLoss, Source, read_family_losses
from nextscale.pipelines.api.suggested_commands import command

if TYPE_CHECKING:
    from nextscale.pipelines.api.build import RunResult


@dataclass(frozen=True)
class WatchedStage:
    """A finished stage, with the course of each family's held-out loss."""

    name: str
    folder: str
    families: Mapping[str, FamilyLoss]


def read_watched_stages(made: RunResult) -> list[WatchedStage]:
    """Return the stages of a run that have recorded held-out losses by family, in the recipe's order."""
    folders, found = {one.asset: one.folder for one in made.outputs}, []
    for name in made.recipe.stages:
        folder = folders.get(f"training/{name}")
        if folder and (families := read_family_losses(folder, read_manifest(folder).metadata["steps"])):
            found.append(
                WatchedStage(name, folder, {one: families[one] for one in FAMILIES if one in families})
            )
    return found


def describe_learning(stages: list[WatchedStage]) -> Iterator[str]:
    """Yield a heading, and a line with each family's held-out loss at the start and after the last stage.

    The start is that of the earliest stage that led to the last one and measured the same documents.
    """
    if not stages:
        return
    chain = [stages[-1]]
    for stage in reversed(stages[:-1]):
        if _continues(chain[0], stage):
            chain.insert(0, stage)
    first, last = chain[0], chain[-1]
    step = min(one.start.step for one in first.families.values())
    start = f"step {step:,}" if step else "the start"
    yield f"held-out loss, from {start}{f' of {first.name}' * (first is not last)} to the end of {last.name}:"
    for family, one in last.families.items():
        losses = f"{first.families[family].start.loss:.2f} to {one.latest.loss:.2f}"
        yield f"  {family}: {losses} ({len(one.latest.by_document):,} held out)"


def describe_rises(made: RunResult, stages: list[WatchedStage], prompt: str) -> Iterator[str]:
    """Yield a warning for each loss that has clearly risen, and a command that uses the best model.

    A loss that was warned about and has recovered gets a plain line instead.
    """
    for number, stage in enumerate(stages):
        recovered: list[str] = []
        by_option: dict[tuple[str, ...], list[str]] = {}
        for family, one in stage.families.items():
            if one.has_risen and not _has_recovered(family, one, stages[number + 1 :]):
                option = _select_model(made, one.best.source, stage.folder)
                by_option.setdefault(option, []).append(one.describe_rise(family))
            elif one.risen_at is not None:
                recovered.append(family)
        for option, rises in by_option.items():
            yield from (f"warning: training/{stage.name}: {rise}" for rise in rises)
            if option:
                generate = command(made.home, "generate", prompt, *option)
                yield f"  to use the model with the lower loss: {generate}"
        if recovered:
            yield f"the held-out loss of {', '.join(recovered)} rose in {stage.name}, and has recovered"


def _continues(later: WatchedStage, earlier: WatchedStage) -> bool:
    """Return whether a stage started from the weights of an earlier stage, and shares its documents."""
    training = Source.of_training(earlier.folder).training
    return all(
        one.start.source.training == training
        and family in earlier.families
        and earlier.families[family].documents == one.documents
        for family, one in later.families.items()
    )


def _has_recovered(family: str, risen: FamilyLoss, later: list[WatchedStage]) -> bool:
    """Return whether the last later stage with the same documents ended near the best loss, or below it."""
    losses = (stage.families.get(family) for stage in reversed(later))
    last = next((one for one in losses if one and one.documents == risen.documents), None)
    return last is not None and not last.latest.is_clearly_above(risen.best)


def _select_model(made: RunResult, source: Source, run: str) -> tuple[str, ...]:
    """Return the options of `generate` that select some weights, or () if the weights no longer exist."""
    if not (name := source.find_name(run)):
        return ()
    folder = source.locate(run)
    # `--stage` refers to the home's recipe, which an experiment leaves unchanged.
    if made.is_experiment or not folder or all(one.folder.rstrip("/") != folder for one in made.outputs):
        return "--model", name
    steps = name.partition("@")[2]
    return "--stage", name.partition("/")[0], *(("--step", steps) if steps else ())
