"""Define the result of `nextscale plan`, and format its tables and numbers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nextscale.jobs.plan.estimate.hours import Cluster, Estimate
    from nextscale.jobs.plan.estimate.rates import Rates
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.pipelines.cli.formatting.plan_memory import Memory
    from nextscale.pipelines.workspace.home import Workspace

SUMMED = ("cpu_hours", "gpu_hours", "bytes", "seconds", "money", "serial_seconds")


@dataclass(frozen=True)
class PlanReport:
    """The estimates for a recipe on some hardware."""

    workspace: Workspace
    cluster: Cluster
    rates: Rates
    works: Sequence[Work]
    rows: Sequence[Estimate]
    """The estimate for each of `works`."""
    took: Mapping[str, float]
    """The seconds that each finished asset took."""
    runs: Sequence[Mapping[str, Any]]
    """The cost that each variant and seed adds. It is empty if the recipe has only one run."""
    memory: Memory | None
    downloads: Mapping[str, int | None]
    """The bytes of each published model that is not cached, or None if the hub does not give its size."""
    notes: Sequence[str]
    warnings: Sequence[str]
    is_speed_assumed: bool
    storage_price: float

    @property
    def total(self) -> dict[str, float]:
        """The sums over all assets, and over all variants and seeds."""
        return (
            {name: sum(run[name] for run in self.runs) for name in SUMMED}
            if self.runs
            else sum_estimates(self.rows)
        )

    def list_slowest(self) -> list[dict[str, Any]]:
        """Return the three assets that take longest, each with its limit and the advice for shortening it."""
        from nextscale.jobs.plan.estimate.advice import advise_shortening

        pairs = sorted(zip(self.rows, self.works, strict=True), key=lambda pair: -pair[0].seconds)[:3]
        return [
            {
                "asset": row.asset,
                "seconds": row.seconds,
                "limit": row.limit,
                "advice": advise_shortening(work, row),
            }
            for row, work in pairs
        ]

    def describe_slowest(self) -> list[str]:
        """Return a line for each of `list_slowest`, with its part of the first run's time."""
        total = sum_estimates(self.rows)["seconds"] or 1
        return [
            f"{one['asset']}, {format_time(one['seconds'])} ({one['seconds'] / total:.0%}): {one['advice']}"
            for one in self.list_slowest()
        ]

    def print_storage_cost(self) -> None:
        """Print the monthly price of the storage, if a price is known."""
        if monthly := self.total["bytes"] / 1e12 * self.storage_price:
            print(f"storage: {monthly:,.2f} more per month")

    def as_json(self) -> dict[str, Any]:
        """Return the output of `--json`."""
        total, works = sum_estimates(self.rows), self.works
        return {
            "cluster": asdict(self.cluster) | {"tflops_assumed": self.is_speed_assumed},
            "assets": [asdict(row) | {"took_seconds": self.took.get(row.asset)} for row in self.rows],
            "total": total | {"storage_monthly": total["bytes"] / 1e12 * self.storage_price},
            "warnings": self.warnings,
            "slowest": self.list_slowest(),
            "notes": self.notes,
            "steps": {work.step.key: work.steps for work in works if work.step.job == "train.run"},
            "readings": {
                work.step.key: {"steps": work.readings.steps, "times": work.readings.times}
                for work in works
                if work.readings
            },
            "memory": self.memory and self.memory.as_json(),
            "downloads": self.downloads,
            "runs": self.runs,
        }


def sum_estimates(rows: Sequence[Estimate]) -> dict[str, float]:
    """Add up the time, compute, storage and cost of some assets."""
    return {name: sum(getattr(row, name) for row in rows) for name in SUMMED}


def print_table(
    kind: str, rows: Mapping[str, Mapping[str, Any]], total: Mapping[str, Any], gpu_title: str
) -> None:
    """Print named rows of estimates and their total. A column without any value is left out."""
    from nextscale.pipelines.api.console import make_console, start_table

    lines = [{**row, kind: name} for name, row in (*rows.items(), ("total", total))]
    columns = {
        "assets": ("assets", format_count),
        "records": ("records", format_count),
        "tokens": ("tokens", format_count),
        "cpu_hours": ("CPU hours", format_hours),
        "gpu_hours": (gpu_title, format_hours),
        "bytes": ("storage", format_bytes),
        "money": ("money", format_hours),
        "seconds": ("time", format_time),
        "took": ("took", format_time),
    }
    shown = {name: column for name, column in columns.items() if any(line.get(name) for line in lines)}
    table = start_table((kind,), [title.replace(" ", "\n") for title, _ in shown.values()])
    for line in lines:
        cells = (show(line[name]) if line.get(name) else "" for name, (_, show) in shown.items())
        table.add_row(line[kind], *cells, style="bold" if line is lines[-1] else None)
    make_console().print(table)


def format_count(number: float, units: Sequence[str] = ("", "k", "M", "B", "T")) -> str:
    """Format a number with three digits and the unit for its power of 1,000."""
    power = next((n for n in range(len(units)) if number < 999.5 * 1000**n), len(units) - 1)
    return f"{number / 1000**power:.3g}{units[power]}" if power else f"{number:.0f}{units[0]}"


def format_bytes(number: float) -> str:
    """Format a size in decimal units."""
    return format_count(number, (" B", " kB", " MB", " GB", " TB", " PB"))


def format_hours(number: float) -> str:
    """Format hours or money, with decimals only below 100."""
    return format_count(number) if number >= 100 else f"{number:.{1 if number >= 1 else 3}f}"


def format_time(seconds: float) -> str:
    """Format a duration in the largest unit of which it has at least two."""
    units = {"days": 86_400, "h": 3600, "min": 60}
    unit = next((name for name, length in units.items() if seconds >= 2 * length), "s")
    return f"{seconds / units.get(unit, 1):,.1f} {unit}"
