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
    return _redact_and_count(text, settings)[0]


def _redact_and_count(text: str, settings: Redaction | None) -> tuple[str, int]:
    """Return a redacted text, and the number of e-mail addresses that were replaced."""
    addresses: list[Span] = []
    if settings and settings.email and (addresses := list(find_emails(text))):
        # What seems to be an address may be a URL's login, as in `https://me:pw@host.org`.
        if "://" in text and (public := remove_url_secrets(text)) != text:
            text, addresses = public, list(find_emails(public))
        text = _replace_spans(text, addresses, settings.email)
    if settings and settings.phone:
        text = _replace_spans(text, find_phones(text, settings.regions), settings.phone)
    return text, len(addresses)


def redact_documents(
    documents: Iterable[tuple[Document, Media]], settings: Redaction | None
) -> Iterator[tuple[Document, Media]]:
    """Yield the documents with their texts redacted. Sample ids do not change, so takedowns still apply.

    A document that loses e-mail addresses gets their number in its metadata.
    """
    for document, media in documents:
        segments, found = list(document.segments), 0
        for number, one in enumerate(segments):
            if isinstance(one, TextSegment):
                text, addresses = _redact_and_count(one.text, settings)
                segments[number] = one if text == one.text else one.model_copy(update={"text": text})
                found += addresses
        if found or tuple(segments) != document.segments:
            metadata = document.metadata | ({REDACTED: found} if found else {})
            document = document.model_copy(update={"segments": tuple(segments), "metadata": metadata})
        yield document, media


def count_addresses(texts: Iterable[str], settings: Redaction | None) -> int:
    """Count the e-mail addresses that `redact` replaces in some texts."""
    return sum(_redact_and_count(text, settings)[1] for text in texts)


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
