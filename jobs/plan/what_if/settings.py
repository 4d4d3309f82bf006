"""Define the settings of the jobs that simulate changes to a recipe."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.pack.settings import PackSettings


class ComparePackersSettings(Section):
    """Settings of the job `what_if/packers`, which simulates each packer on the inputs of `packs/<stage>`."""

    pack: PackSettings
    ranks: int = Field(ge=1)
    """The number of data-parallel ranks, each of which takes one pack per training step."""
