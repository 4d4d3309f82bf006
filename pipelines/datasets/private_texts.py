"""Remove e-mail addresses and the secrets of URLs from the texts of a dataset export, and count them."""

from __future__ import annotations

from typing import Any

from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.jobs.curate.behaviour import Row
from nextscale.jobs.curate.redaction.apply import redact
from nextscale.jobs.curate.redaction.find import find_emails
from nextscale.jobs.curate.redaction.settings import Redaction


class TextCleaner:
    """A filter for the rows of one export, which counts what it removes."""

    def __init__(self, settings: Redaction | None) -> None:
        """Choose the placeholder for addresses from `curation.redact`, or else use the default one."""
        self._settings = settings
        self._emails = (settings or Redaction()).model_copy(update={"phone": None})
        self.addresses = 0
        """The number of e-mail addresses that were replaced."""
        self.texts_with_secrets = 0
        """The number of texts in which a URL has lost a secret."""

    @property
    def redacts_addresses(self) -> bool:
        """Whether addresses are replaced. Only `curation.redact.email: null` turns that off."""
        return self._emails.email is not None

    @property
    def redacts_credits(self) -> bool:
        """Whether credits are redacted too, which they are if the recipe redacts phone numbers."""
        return self._settings is not None and self._settings.phone is not None

    def clean_row(self, row: Row) -> Row:
        """Clean every text in a row's columns, at any depth."""
        return {name: self._clean_value(value) for name, value in row.items()}

    def clean_credits(self, licence: str, author: str, origin: str) -> Row:
        """Build a row's credit columns. An author's address stays, unless `redacts_credits` holds."""
        licence, author, origin = map(self._clean_urls, (licence, author, origin))
        author = redact(author, self._settings) if self.redacts_credits else author
        return {"license": licence, "author": author, "origin": origin}

    def _clean_value(self, value: Any) -> Any:
        if isinstance(value, dict):
            return self.clean_row(value)
        if isinstance(value, list | tuple):
            return [self._clean_value(one) for one in value]
        if not isinstance(value, str):
            return value
        text = self._clean_urls(value)  # URLs come first, because `password@host.org` looks like an address.
        found = sum(1 for _ in find_emails(text)) if self.redacts_addresses else 0
        self.addresses += found
        return redact(text, self._emails) if found else text

    def _clean_urls(self, text: str) -> str:
        cleaned = remove_url_secrets(text)
        self.texts_with_secrets += cleaned != text
        return cleaned
