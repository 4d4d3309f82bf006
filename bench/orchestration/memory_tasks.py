"""Run one task of `memory.py`, and print its peak memory, its CPU time and its answer as JSON.

Each task imports only what it needs, because imports count towards its memory. Its answer shows that both
versions did the same work.
"""

from __future__ import annotations

import io
import json
import re
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from bench.harness import peak_mib

_CORRECTED = "photos/train-000000.tar#000000.jpg"
_SCORES = ".scores.parquet"


def _run_command(*arguments: str) -> str:
    from nextscale.pipelines.cli.main import main

    sys.argv = ["nextscale", *arguments]
    with redirect_stdout(io.StringIO()) as printed:
        assert main() == 0
    return printed.getvalue()


def _show_status(home: str) -> object:
    return {"fresh": _run_command("status", f"--home={home}").count("fresh")}


def _trace_record(home: str) -> object:
    printed = _run_command("trace", _CORRECTED, f"--home={home}")
    return [key for key in ("t2i/corrected", "packs/finetune", "training/finetune") if key in printed]


def _plan_continuation(home: str) -> object:
    """Do everything that `nextscale continue` does before it starts the training."""
    from nextscale.pipelines.api.build import SharedData
    from nextscale.pipelines.api.continuation import _fit_to_data
    from nextscale.pipelines.workspace.models.resolve import find_stored

    with redirect_stderr(io.StringIO()) as printed:
        _fit_to_data(find_stored(None, home, None), 10, SharedData())
    return printed.getvalue().splitlines()[-1].strip()


def _show_gallery(home: str) -> object:
    """Request the first page and a late page of the records that the model has read."""
    from fastapi.testclient import TestClient

    from nextscale.pipelines.pages.app import create_app, open_site
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.models.resolve import find_stored

    url = f"/data/t2i/captioned?model={find_stored(None, home, None).name}"
    with resume(home).open_instance() as instance, open_site(home, instance) as site:
        client = TestClient(create_app(site))
        pages = [client.get(f"{url}&page={page}").raise_for_status().text for page in (1, 3000)]
    return [re.findall(r"[\d,]+ records", pages[0])[0], *(page.count(">read once<") for page in pages)]


def _list_captioned(home: str) -> list[str]:
    return sorted(map(str, Path(home).glob("curated/t2i/captioned/*/*")))


def _find_held_out(home: str) -> object:
    """Find the images on which a tokenizer is evaluated."""
    from nextscale.jobs.tokenize.tokenizer import dataset

    refs = getattr(dataset, "find_first_images", dataset.find_pictures)(_list_captioned(home))
    return [refs[number].member for number in dataset.hold_out_images(refs)[1][::255]]


def _order_batches(home: str) -> object:
    """List the images on which a tokenizer is trained, and choose the first batch."""
    from nextscale.jobs.tokenize.tokenizer import dataset
    from nextscale.pipelines.workspace.home import resume

    refs = getattr(dataset, "ImageTable", dataset.find_pictures)(_list_captioned(home))
    numbers, _ = getattr(dataset, "hold_out_table", dataset.hold_out_images)(refs)
    schedules = next(iter(resume(home).recipe.levels.values())).schedules()
    order = dataset.BatchOrder(dataset.to_buckets(refs, numbers, schedules, 64), 0)
    return [refs[number].member for number in order.batch(0).numbers[:2]]


def _filter_drop(drop: str) -> object:
    """Run `t2i/filtered` with its defaults, which leave out the search for altered copies."""
    from nextscale.infra.job import JobSpec
    from nextscale.infra.reporter import SilentReporter
    from nextscale.jobs.curate.t2i.filter import run
    from nextscale.jobs.curate.t2i.settings import FilterSettings

    spec = JobSpec[FilterSettings].model_validate_json(Path(drop, "filter.json").read_bytes())
    spec = spec.model_copy(update={"inputs": {"t2i/scored": [drop]}, "output": f"{drop}-filtered"})
    manifest = run(spec, SilentReporter())
    return {"kept": manifest.counts.kept, "hash": manifest.hash[:16]}


def _read_thumbnails(drop: str) -> object:
    """Read all measures of a drop with its thumbnails, as a search for altered copies does."""
    from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA
    from nextscale.jobs.curate.stages import read_scores

    return len(read_scores(drop, SCORES_SCHEMA))


def _look_up_scattered(drop: str) -> object:
    """Look up 300 random records of a drop among its earlier measures."""
    import inspect
    import random

    from nextscale.infra.outputs.manifest import read_table
    from nextscale.jobs.common.runtime.earlier import earlier_rows

    has_limit = "is_cheap" in inspect.signature(earlier_rows).parameters
    earlier = earlier_rows([drop], _SCORES, is_cheap=True) if has_limit else earlier_rows([drop], _SCORES)
    ids = read_table(f"{drop}/data/catalogue.parquet", ["sample_id"])["sample_id"]
    rows = random.Random(0).sample(range(len(ids)), 300)
    return {"reused": sum(earlier.get(ids[row].as_py()) is not None for row in rows)}


HOME_TASKS: dict[str, Callable[[str], object]] = {
    "status": _show_status,
    "trace": _trace_record,
    "continue": _plan_continuation,
    "gallery": _show_gallery,
    "tokenizer_evaluation": _find_held_out,
    "tokenizer_training": _order_batches,
}
DROP_TASKS = {"filter": _filter_drop, "thumbnails": _read_thumbnails, "scattered_lookups": _look_up_scattered}


def _build(data: Path) -> None:
    from bench.orchestration.large_home import build_drop, build_home

    if data.name == "drop":
        build_drop(data, str(min(data.parent.glob("small-*"))))
    else:
        build_home(data.parent, int(data.name))


def _measure(task: str, data: str) -> None:
    try:
        with redirect_stdout(sys.stderr):
            found = {"answer": (HOME_TASKS | DROP_TASKS)[task](data)}
    except Exception as error:  # A crash on large data is a result.
        found = {"error": repr(error)[:200]}
    cost = {"peak_mb": round(peak_mib() * 2**20 / 10**6), "cpu_seconds": round(time.process_time(), 1)}
    print(json.dumps(found | cost))


if __name__ == "__main__":
    if sys.argv[1] == "build":
        _build(Path(sys.argv[2]))
    else:
        _measure(*sys.argv[1:])
