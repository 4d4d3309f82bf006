"""Define the settings of the job that the recipe's key `overview` adds."""

from __future__ import annotations

from typing import Annotated

from nextscale.infra.config.section import Section, Weights
from nextscale.infra.families import Family
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level

OVERVIEW = "overview"
"""The last part of the asset's key, and the name of its image."""


class OverviewSettings(Section):
    """The settings of the job `evaluation/<stage>/overview`.

    Its inputs are `training/<stage>`, `tokenizer/decoder`, and the packs and datasets that are named here.
    If `evaluation/<stage>/tasks` is an input too, the image shows its scores and marks each result.
    """

    sampling: Sampling
    level: Level
    text_tokenizer: Annotated[str, Weights("text")]
    packs: dict[Family, str]
    """For each family, the key of the packs of the last stage that trains on it."""
    datasets: dict[Family, list[str]]
    """The keys of each family's curated datasets."""
