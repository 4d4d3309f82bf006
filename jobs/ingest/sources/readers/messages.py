"""Read text dialogues from tables, in the chat format of OpenAI and TRL or in that of ShareGPT.

    {"messages": [{"role": "system", "content": "..."}, {"role": "user", "content": "..."}, ...]}
    {"conversations": [{"from": "human", "value": "..."}, {"from": "gpt", "value": "..."}], "system": "..."}

A record has an optional system turn, followed by alternating user and assistant turns, and ends with an
assistant turn. A dialogue is rejected if it cannot be put in this form without changing what the model learns
from it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from itertools import groupby
from operator import attrgetter
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import ChatRecord, TextRecord, Turn
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.files import is_jsonl
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import parse_nested
from nextscale.jobs.ingest.sources.readers.rendered_chats import split_rendered_chat
from nextscale.jobs.ingest.sources.readers.texts import ESCAPES, checked, iter_rows, map_rows, may_have_rows
from nextscale.jobs.ingest.sources.settings import MessagesSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.table_reader import (
    FIRST_ROWS,
    describe_unreadable,
    is_any_table,
)
from nextscale.jobs.ingest.sources.tabular.columnar import (
    Column,
    is_columnar,
    read_schema,
)
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json
from nextscale.jobs.ingest.sources.turns import (
    apply_row_mask,
    drop_masked_end,
    find_objection,
    parse_message,
)

WANTED = ".jsonl or .parquet files"

MESSAGE_KEYS = ("messages", "conversations", "conversation")
_SYSTEM_KEYS = ("system", "system_prompt")
_IMAGE_KEYS = ("image", "images", "image_path", "image_paths", "image_url", "image_urls")
_MEDIA_MARK = re.compile(r"^<(?:image|video|audio)>|<(?:image|video|audio)>\Z")


def list_shards(source: MessagesSource, files: Sequence[FileInfo]) -> Listing:
    """Return one shard per table. A plain `.json`, a CSV file or a workbook must start with messages."""
    listing, copies, keys = Listing(), find_copies(files), list_keys(source)
    for file in filter(is_any_table, files):
        if file.uri in copies and not is_jsonl(file.uri):
            listing.ignored[file.uri] = copies[file.uri]
        elif is_jsonl(file.uri) or is_columnar(file.uri) or _may_have_messages(file, keys):
            listing.append(Shard(f"{len(listing):06d}", (file,)))
        else:
            what = "JSON" if is_json(file.uri) else "a table"
            listing.ignored[file.uri] = describe_unreadable(file) or (
                f"{what} without messages in {keys[0]!r} in its first {FIRST_ROWS} records"
            )
    return listing


def read_drafts(source: MessagesSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the dialogues of a shard, one at a time.

    Raises:
        UserError: a Parquet file has no column of messages.
    """
    file, keys = shard.files[0], list_keys(source)
    names = schema.names if is_columnar(file.uri) and (schema := read_schema(file)) else []
    required = [Column(next((one for one in keys if one in names), keys[0]))]
    rows = iter_rows(shard, ESCAPES * max_bytes, keys, required)
    return map_rows(rows, partial(_record, keys=keys, max_bytes=max_bytes))


def parse_rendered_chat(record: TextRecord, max_bytes: int) -> TextRecord:
    """Convert a text to which a chat template was applied back to a dialogue. Return other texts unchanged.

    The model's own template is applied later, so that the model does not learn to spell the markers.
    """
    if isinstance(record, ChatRecord) or not record.text:
        return record
    try:
        if (messages := split_rendered_chat(record.text)) is None:
            return record
    except ValueError as error:
        return replace(record, text=None, reason="no_dialogue", detail=str(error))
    found = _record(record.source, {"messages": messages}, MESSAGE_KEYS, max_bytes)
    if not isinstance(found, ChatRecord):
        return replace(record, text=None, reason=found.reason, detail=found.detail)
    return ChatRecord(**{**vars(record), "text": found.text, "turns": found.turns})


def list_keys(source: MessagesSource) -> tuple[str, ...]:
    """Return the keys or columns that may hold a source's messages."""
    return (source.messages_key,) if source.messages_key else MESSAGE_KEYS


@lru_cache(maxsize=1 << 16)
def _may_have_messages(file: FileInfo, keys: tuple[str, ...]) -> bool:
    """Return whether any of a file's first records has one of `keys`. Cached, since discovery repeats."""
    return may_have_rows(file, lambda cells: bool(cells.keys() & keys), keys)


def _record(place: str, fields: Mapping[str, Any], keys: Sequence[str], max_bytes: int) -> TextRecord:
    try:
        turns = _turns(fields, keys)
        _require_only_text(fields, turns)
    except ValueError as error:
        return TextRecord(place, reason="no_dialogue", detail=str(error))
    found = checked(place, "\n\n".join(turn.text for turn in turns), max_bytes)
    return found if found.reason else ChatRecord(place, found.text, turns=turns)


def _turns(fields: Mapping[str, Any], keys: Sequence[str]) -> tuple[Turn, ...]:
    """Convert a record's messages to dialogue turns.

    Consecutive messages of one role are joined.

    Raises:
        ValueError: the messages are not a dialogue that can be trained on. The error says why.
    """
    messages = next((fields[key] for key in keys if fields.get(key)), None)
    messages = parse_nested(messages)
    if not isinstance(messages, list):
        raise ValueError(f"no list of messages in {keys[0]!r}")
    messages = apply_row_mask(messages, fields)
    said = [turn for turn in map(_turn, messages) if turn.role != "system" or turn.text.strip()]
    prompts = [one for key in _SYSTEM_KEYS if isinstance(one := fields.get(key), str) and one.strip()]
    if prompts and said and said[0].role != "system":
        said.insert(0, Turn("system", prompts[0]))
    if blank := next((turn for turn in said if not turn.text.strip()), None):
        raise ValueError(f"a message of the {blank.role} is empty")
    runs = [list(same) for _, same in groupby(said, attrgetter("role"))]
    if any(turn.is_masked != run[0].is_masked for run in runs for turn in run):
        raise ValueError("only a part of an answer is masked")
    turns = tuple(replace(run[0], text="\n\n".join(turn.text for turn in run)) for run in runs)
    roles = [turn.role for turn in turns]
    if "assistant" not in roles:
        raise ValueError("no assistant message")
    if "system" in roles[1:]:
        raise ValueError("a system message after the first turn")
    if roles[-1] != "assistant":
        raise ValueError("the last question has no answer")
    if "user" not in roles[: roles.index("assistant")]:
        raise ValueError("the assistant speaks before the user")
    return tuple(drop_masked_end(turns))


def _require_only_text(fields: Mapping[str, Any], turns: Sequence[Turn]) -> None:
    """Raise a `ValueError` if the turns would lose an image, a video or a sound, or are marked as bad."""
    if objection := find_objection(fields, turns):
        raise ValueError(objection)
    if named := next((name for name in _IMAGE_KEYS if parse_nested(fields.get(name))), None):
        raise ValueError(f"it has an image in {named!r}; the family understanding reads such dialogues")
    if any(_MEDIA_MARK.search(turn.text.strip()) for turn in turns if turn.role == "user"):
        raise ValueError("a question starts or ends with the mark of an image, a video or a sound")


def _turn(message: Any) -> Turn:
    """Convert one chat message to a dialogue turn.

    Raises:
        ValueError: the message is not plain text from the system, the user or the assistant.
    """
    turn, images = parse_message(message)
    if images:
        raise ValueError("a message with content other than text")
    return turn
