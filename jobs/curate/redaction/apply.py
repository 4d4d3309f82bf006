"""Apply `curation.redact` to texts and documents, and compute the score `builtin:personal`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from nextscale.infra.outputs.document import REDACTED, Document, TextSegment
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.redaction.find import Span, find_emails, find_phones
from nextscale.jobs.curate.redaction.settings import Redaction


def redact(text: str, settings: Redaction | None) -> str:
    """Replace the e-mail addresses and phone numbers in a text with the configured placeholders."""
    if settings and settings.email:
        text = _remove_logins(text)
        text = _replace_spans(text, find_emails(text), settings.email)
    if settings and settings.phone:
        text = _replace_spans(text, find_phones(text, settings.regions), settings.phone)
    return text


def redact_documents(
    documents: Iterable[tuple[Document, Media]], settings: Redaction | None
) -> Iterator[tuple[Document, Media]]:
    """Yield the documents with their texts redacted. Sample ids do not change, so takedowns still apply.

    A document that loses e-mail addresses gets their number in its metadata.
    """
    for document, media in documents:
        if settings is not None:
            texts = (one.text for one in document.segments if isinstance(one, TextSegment))
            found = count_addresses(texts, settings)
            segments = tuple(
                one.model_copy(update={"text": redact(one.text, settings)})
                if isinstance(one, TextSegment)
                else one
                for one in document.segments
            )
            metadata = document.metadata | ({REDACTED: found} if found else {})
            document = document.model_copy(update={"segments": segments, "metadata": metadata})
        yield document, media


def count_addresses(texts: Iterable[str], settings: Redaction | None) -> int:
    """Count the e-mail addresses that `redact` replaces in some texts."""
    if not (settings and settings.email):
        return 0
    return sum(1 for text in texts for _ in find_emails(_remove_logins(text)))


def _remove_logins(text: str) -> str:
    """Remove the secrets of a text's URLs if it seems to have an address, as in `https://me:pw@host.org`."""
    return remove_url_secrets(text) if "://" in text and any(find_emails(text)) else text


def count_personal(texts: Sequence[str], regions: Sequence[str]) -> list[int]:
    """Count the e-mail addresses and phone numbers in each text."""
    counts = []
    for text in texts:
        addresses = list(find_emails(text))
        counts.append(
            len(addresses) + sum(1 for _ in find_phones(_replace_spans(text, addresses, "\n"), regions))
        )
    return counts


def _replace_spans(text: str, spans: Iterable[Span], placeholder: str) -> str:
    kept, position = [], 0
    for start, end in spans:
        kept.append(text[position:start])
        position = end
    return placeholder.join([*kept, text[position:]])
