"""Expose `defs`, the Dagster definitions of the project that NEXTSCALE_HOME and NEXTSCALE_RECIPE name.

Importing this module does not import torch, ray or cv2.
"""

from __future__ import annotations

from nextscale.pipelines.build_definitions import build_definitions as build_definitions
from nextscale.pipelines.project import project_from_environment

defs = build_definitions(project_from_environment)
