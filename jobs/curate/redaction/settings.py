"""The recipe section `curation.redact`, and the base class for the settings of stages that apply it."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field

from nextscale.infra.config.section import Section

REGIONS = ("US", "GB", "AU", "DE", "FR", "JP")

PHONE_CORRECTION = "sizes and quantities are not taken for phone numbers"
"""The note that `nextscale status` shows for outputs that were made with the earlier phone number rules."""


def _known_region(code: str) -> str:
    from phonenumbers import SUPPORTED_REGIONS

    if code.upper() not in SUPPORTED_REGIONS:
        raise ValueError(f"{code!r} is not a country code. Use a two-letter ISO 3166 code, such as GB")
    return code.upper()


Regions = tuple[Annotated[str, AfterValidator(_known_region)], ...]


class Redaction(Section):
    """Replaces e-mail addresses and phone numbers in the documents of every family."""

    email: str | None = Field(default="[email]", min_length=1, max_length=40)
    """The placeholder for an e-mail address; null leaves addresses as they are."""
    phone: str | None = Field(default="[phone]", min_length=1, max_length=40)
    """The placeholder for a phone number; null leaves numbers as they are."""
    regions: Regions = REGIONS
    """Countries (ISO 3166) whose phone numbers are also recognised without a calling code."""
    rewrite: bool = True
    """Whether all documents that were finished without redaction become stale, and not only the outputs that
    have an address. An upgrade sets it to false in a home that began without redaction. That counts only with
    `phone: null` and the other keys' defaults."""

    @property
    def spares_outputs(self) -> bool:
        """Whether the section enters no fingerprint, so that finished outputs without addresses stay."""
        return self == Redaction(phone=None, rewrite=False)


class Redacting(Section):
    """The base class for the settings of stages that redact the texts that they write or train on."""

    redact: Redaction | None = None
    """The redaction to apply, or None. The asset graph copies it from `curation.redact`."""
