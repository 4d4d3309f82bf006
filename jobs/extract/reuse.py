"""Take the tokens of unchanged documents from earlier outputs.

A sample id does not cover a rewritten caption or a blurred face, so each receipt lists a key for the content
of each document in its unit.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.infra import storage
from nextscale.infra.document import Document
from nextscale.infra.manifest import Output, digest
from nextscale.jobs.runtime.earlier import Earlier, Row, key_of, rows_by

KEYS = "contents"
"""In a receipt's metadata."""


def content_key(document: Document) -> str:
    """16 hex digits for all in a document that its tokens depend on."""
    return digest([document.model_dump(mode="json", exclude={"metadata"}), document.origins])[:16]


def earlier_tokens(folders: Sequence[str]) -> Earlier[Row]:
    """Rows of tokens by `content_key`, and within a file by sample id."""
    keys = {
        storage.join(folder, receipt.files[0].path): map(key_of, receipt.metadata.get(KEYS, ()))
        for folder in folders
        for receipt in Output(folder).receipts().values()
    }
    return Earlier(keys, rows_by)
