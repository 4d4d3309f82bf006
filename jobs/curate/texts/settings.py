"""The base class for the settings of stages that apply `curation.check_texts`."""

from __future__ import annotations

from operator import not_

from pydantic import Field

from nextscale.infra.config.section import Section


class CheckingTexts(Section):
    """The base class for the settings of stages that check the texts that they write."""

    check_texts: bool = Field(default=False, exclude_if=not_)
    """Whether to check the texts. The asset graph copies it from `curation.check_texts`."""
