"""Run the stages of a `ray.data.llm` processor in this process, so that its engine stays loaded.

Ray Data would start the stages as actors for each dataset, and end them with the dataset.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Iterator
from itertools import islice
from typing import Any

from nextscale.jobs.common.runtime.ahead import Load, ahead

Row = dict[str, Any]

_BATCHES_AT_ONCE = 4
"""The number of batches in flight. The engine works on later batches while a batch's longest answer ends."""


class LoadedProcessor:
    """The instantiated stages of a processor, with the event loop on which they run."""

    def __init__(self, processor: Any) -> None:
        self._processor = processor
        self._loop = loop = asyncio.new_event_loop()
        threading.Thread(target=_run_until_stopped, args=(loop,), name="vllm", daemon=True).start()
        weakref.finalize(self, loop.call_soon_threadsafe, loop.stop)
        self._stages = [self._load_stage(name) for name in processor.list_stage_names()]

    def process(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Yield the processor's result for each row, in order."""

        def run(batch: list[Row]) -> list[Row]:
            return asyncio.run_coroutine_threadsafe(self._process_batch(batch), self._loop).result()

        batches = iter(lambda: list(islice(rows, self._processor.config.batch_size)), [])
        for results in ahead(batches, run, lambda _: Load(1, 0), _BATCHES_AT_ONCE, _BATCHES_AT_ONCE):
            yield from results

    def _load_stage(self, name: str) -> Any:
        processor, stage = self._processor, self._processor.get_stage_by_name(name)
        options = stage.get_dataset_map_batches_kwargs(processor.config.batch_size, processor.DATA_COLUMN)
        return stage.fn(**options["fn_constructor_kwargs"])

    async def _process_batch(self, rows: list[Row]) -> list[Row]:
        column = self._processor.DATA_COLUMN
        rows = [self._processor.preprocess(row)[column] for row in rows]
        for stage in self._stages:
            rows = [row async for part in stage({column: rows}) for row in part[column]]
        return [self._processor.postprocess({column: row}) for row in rows]


def _run_until_stopped(loop: asyncio.AbstractEventLoop) -> None:
    loop.run_forever()
    loop.close()
