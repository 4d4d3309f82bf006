"""The Dagster definitions of the project in NEXTSCALE_HOME and NEXTSCALE_RECIPE.

Importing this loads no torch, ray or cv2.
"""

from __future__ import annotations

from nextscale.pipelines.build_definitions import build_definitions as build_definitions
from nextscale.pipelines.project import project_from_environment

defs = build_definitions(project_from_environment)
