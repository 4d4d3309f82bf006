"""The Dagster code location for a deployment that runs only this project, such as that of `nextscale up`.

Unlike `definitions.py`, it sets the default executor. The steps of a run that is started with the
*Materialize* button then share one local Ray instance too.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.execution.history_files import share_history_files
from nextscale.assets.execution.killed import living_executor
from nextscale.pipelines import definitions

share_history_files()
defs = dg.Definitions.merge(definitions.defs, dg.Definitions(executor=living_executor))
