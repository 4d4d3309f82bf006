"""Define the minimum aesthetic score as a filter rule for the stage t2i/selected.

It applies in addition to the image rules in `jobs.curate.pictures.rules`.
"""

from __future__ import annotations

from nextscale.jobs.curate.rules import Rule

SELECTION = (Rule("low_aesthetic", "min_aesthetic", "aesthetic", "aesthetic score"),)
