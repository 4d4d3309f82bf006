"""What a reader found out about the files of a source, beyond its shards."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nextscale.jobs.sources.shards import Shard


class Listing(list[Shard]):
    """The shards of a source, with what became of its other files. Files are given by location.

    Attributes:
        notes: what was recognised or guessed, a line each, such as `metadata.csv: captions in "text"`.
        companions: files that are used although no shard holds them, such as the images that a list names.
        ignored: files that are not used, each with the reason as a short phrase that is the same for all
            files of its kind. Other unused files get a general reason.
    """

    def __init__(
        self,
        shards: Iterable[Shard] = (),
        notes: Iterable[str] = (),
        companions: Iterable[str] = (),
        ignored: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(shards)
        self.notes = list(notes)
        self.companions = set(companions)
        self.ignored = dict(ignored or {})
