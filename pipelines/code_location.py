"""What a Dagster loads that serves nothing else, such as that of `nextscale up`.

Here the runs that *Materialize* starts can have our executor too, so that their steps share one local Ray.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.execution.history_files import share_history_files
from nextscale.assets.execution.killed import living_executor
from nextscale.pipelines import definitions

share_history_files()
defs = dg.Definitions.merge(definitions.defs, dg.Definitions(executor=living_executor))
