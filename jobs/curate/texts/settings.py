"""The base class for the settings of stages that apply `curation.check_texts`."""

from __future__ import annotations

from nextscale.infra.config.section import Section


class CheckingTexts(Section):
    """The base class for the settings of stages that check the texts that they write."""

    check_texts: bool = False
    """Whether to check the texts. The asset graph copies it from `curation.check_texts`."""
