"""Supply the code that shared stages and commands need for the family `understanding`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.behaviour import (
    ANY_SIZE,
    EXPORTED_IMAGE,
    LOSS_MASK,
    Behaviour,
    Documents,
    Row,
    build_loss_mask,
)
from nextscale.jobs.ingest.sources.settings import Source

if TYPE_CHECKING:
    from nextscale.jobs.curate.originals import ShardRows

_PART = pa.struct([("type", pa.string()), ("text", pa.string())])
_MESSAGE = pa.struct([("role", pa.string()), ("content", pa.list_(_PART))])


class UnderstandingBehaviour(Behaviour):
    """The behaviour of dialogues about images."""

    export_columns = (
        {"messages": pa.list_(_MESSAGE), "images": pa.list_(EXPORTED_IMAGE)}
        | dict.fromkeys(("task", "subset", "source"), pa.string())
        | LOSS_MASK
    )

    def build_documents(self, batch: ShardRows, source: Source, forgotten: str | None) -> Documents:
        """Yield the document of each unchanged dialogue."""
        from nextscale.jobs.curate.understanding.dialogues import dialogue_documents

        return dialogue_documents(batch, source, ANY_SIZE)

    def build_export_row(self, document: Document, images: Sequence[Row]) -> Row:
        """Split a dialogue into messages. Its `loss_mask` says which answers are learnt."""
        messages: list[Row] = []
        question: list[Row] = []
        for number, segment in enumerate(document.segments):
            if not isinstance(segment, TextSegment):
                question.append({"type": "image"})
            elif document.has_system_prompt and not number:
                messages.append({"role": "system", "content": [{"type": "text", "text": segment.text}]})
            elif not segment.is_answer:
                question.append({"type": "text", "text": segment.text})
            else:
                answer = [{"type": "text", "text": segment.text}]
                messages += [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
                question = []
        return {"messages": messages, "images": images, "loss_mask": build_loss_mask(document)}


BEHAVIOUR = UnderstandingBehaviour()
