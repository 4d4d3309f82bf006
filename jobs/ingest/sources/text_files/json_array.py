"""Read the elements of a large JSON array, one at a time, each with its byte offset."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO

MAX_ELEMENT_BYTES = 8 << 20
"""The maximum size of one array element. A longer element counts as damage, and ends the file.

So at most this many bytes plus one block are in memory.
"""

_BLOCK = 1 << 20
_SPACE = " \t\r\n"
_DECODER = json.JSONDecoder()


@dataclass(eq=False)
class DamagedError(Exception):
    """The error for a file that is not a valid JSON array. `offset` is the byte where reading stopped."""

    problem: str
    offset: int


def iter_json_values(
    stream: IO[bytes], start: int = 0, in_array: bool = False
) -> Iterator[tuple[int, bytes]]:
    """Yield the byte offset and the unparsed bytes of each JSON value, or array element, in a stream.

    `start` is the offset at which the stream is positioned. `in_array` says whether that is inside an array.

    Raises:
        DamagedError: the rest of the stream is not JSON.
    """
    text = _Text(stream, start)
    if in_array:
        yield from _elements(text)
    while character := text.skip_to():
        if character == "[":
            text.position += 1
            yield from _elements(text)
        else:
            yield text.offset, text.take_value()


def _elements(text: _Text) -> Iterator[tuple[int, bytes]]:
    """Yield the byte offset and unparsed bytes of each remaining array element, then move past the `]`."""
    while (character := text.skip_to()) != "]":
        if not character:
            raise DamagedError("truncated", text.offset)
        yield text.offset, text.take_value()
        following = text.skip_to()
        if following not in (",", "]"):
            raise DamagedError("truncated" if not following else "no comma between elements", text.offset)
        text.position += following == ","
    text.position += 1


class _Text:
    """A sliding buffer over a JSON file that is being parsed, with one character per byte.

    Bytes are decoded as Latin-1, so that positions are byte offsets. Non-ASCII UTF-8 only occurs inside
    strings, and is decoded correctly when a value is parsed.
    """

    def __init__(self, stream: IO[bytes], start: int) -> None:
        self._stream = stream
        self._start = start
        self._buffer = ""
        self.position = 0

    @property
    def offset(self) -> int:
        """The current parsing position, as a byte offset in the file."""
        return self._start + self.position

    def skip_to(self) -> str:
        """Advance to the next non-space character and return it. The end of the file gives no character."""
        while True:
            while self.position < len(self._buffer):
                character = self._buffer[self.position]
                if character not in _SPACE and not (self.offset < 3 and character in "\xef\xbb\xbf"):
                    return character
                self.position += 1
            if not self._more():
                return ""

    def take_value(self) -> bytes:
        """Return the unparsed bytes of the JSON value at the current position, and advance past it."""
        while True:
            try:
                _, end = _DECODER.raw_decode(self._buffer, self.position)
                # A number at the very end of the buffer may continue.
                if end < len(self._buffer) or self._buffer.endswith("}"):
                    break
            except RecursionError:
                raise DamagedError("nested too deeply", self.offset) from None
            except ValueError:
                pass
            if len(self._buffer) - self.position > MAX_ELEMENT_BYTES:
                raise DamagedError(f"no complete JSON element within {MAX_ELEMENT_BYTES} bytes", self.offset)
            if not self._more():
                raise DamagedError("not JSON, or truncated", self.offset)
        data = self._buffer[self.position : end].encode("latin-1")
        self.position = end
        return data

    def _more(self) -> bool:
        """Read the next block, discarding the parsed text. Return False at the end of the file."""
        block = self._stream.read(_BLOCK)
        self._buffer = self._buffer[self.position :] + block.decode("latin-1")
        self._start += self.position
        self.position = 0
        return bool(block)
