"""Reuse the tokens of unchanged documents from earlier outputs.

A sample id does not change when a caption is rewritten or a face is blurred. Each receipt therefore lists a
content hash for every document in its unit.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import SYSTEM_PROMPT, Document, TextSegment
from nextscale.infra.outputs.manifest import Output, digest
from nextscale.jobs.common.runtime.earlier import Earlier, Row, key_of, rows_by
from nextscale.jobs.tokenize.extract.side_words import names_a_side

KEYS = "contents"
"""The key in a receipt's metadata that holds the content hashes of the unit's documents."""


IMAGE_KEYS = "image_contents"
"""The key of the hashes of only the images, by which a document with a new text finds its codes."""


def content_key(document: Document) -> str:
    """Return a hash (16 hex digits) of everything in a document that its tokens depend on."""
    marks = [SYSTEM_PROMPT] if SYSTEM_PROMPT in document.metadata else []
    return digest([document.model_dump(mode="json", exclude={"metadata"}), document.origins, *marks])[:16]


def image_key(document: Document) -> str:
    """Return a hash of everything in a document that the codes of its images depend on."""
    shape = [one.loss if isinstance(one, TextSegment) else one.model_dump() for one in document.segments]
    return digest([document.sample_id, shape, names_a_side(document)])[:16]


def earlier_tokens(folders: Sequence[str]) -> Earlier[Row]:
    """Index the token rows of earlier outputs, for lookup by either kind of key and then by sample id."""
    keys = {
        storage.join(folder, receipt.files[0].path): [
            key_of(key) for name in (KEYS, IMAGE_KEYS) for key in receipt.metadata.get(name, ())
        ]
        for folder in folders
        for receipt in Output(folder).receipts().values()
    }
    return Earlier(keys, rows_by)
