"""The rule that an image must pass in t2i/selected, in addition to `jobs.curate.pictures.rules`."""

from __future__ import annotations

from nextscale.jobs.curate.rules import Rule

SELECTION = (Rule("low_aesthetic", "min_aesthetic", "aesthetic", "aesthetic score"),)
