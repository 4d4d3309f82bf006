"""Reuse the tokens of unchanged documents from earlier outputs.

A sample id does not change when a caption is rewritten or a face is blurred. Each receipt therefore lists a
content hash for every document in its unit.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.infra import storage
from nextscale.infra.document import Document
from nextscale.infra.manifest import Output, digest
from nextscale.jobs.runtime.earlier import Earlier, Row, key_of, rows_by

KEYS = "contents"
"""The key in a receipt's metadata that holds the content hashes of the unit's documents."""


def content_key(document: Document) -> str:
    """Return a hash (16 hex digits) of everything in a document that its tokens depend on."""
    return digest([document.model_dump(mode="json", exclude={"metadata"}), document.origins])[:16]


def earlier_tokens(folders: Sequence[str]) -> Earlier[Row]:
    """Index the token rows of earlier outputs, for lookup by `content_key` and then by sample id."""
    keys = {
        storage.join(folder, receipt.files[0].path): map(key_of, receipt.metadata.get(KEYS, ()))
        for folder in folders
        for receipt in Output(folder).receipts().values()
    }
    return Earlier(keys, rows_by)
