"""Define `Listing`, which a reader returns to report its shards and its use of the source's other files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nextscale.jobs.ingest.sources.shards import Shard


class Listing(list[Shard]):
    """A list of a source's shards, with an account of its other files, which are identified by location.

    Attributes:
        notes: one line for each thing that the reader recognised or guessed, such as `metadata.csv: captions
            in "text"`.
        companions: the files that are used although no shard holds them, such as the images that a list
            refers to.
        ignored: the unused files, each with its reason. A reason is a short phrase that is the same for all
            similar files. Unused files that are not in here get a general reason.
        unselected: the ignored files that the source's settings leave out, which cause no warning.
        splits: the use of each of the dataset's splits, by name, if the listing stores them.
        warning: a likely mistake that the reader has noticed, or None.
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
        self.unselected: set[str] = set()
        self.splits: Mapping[str, str] = {}
        self.warning: str | None = None

    def add_warning(self, text: str) -> None:
        """Append a sentence to the listing's warning, unless the warning has it already."""
        if text not in (self.warning or ""):
            self.warning = f"{self.warning}. {text}" if self.warning else text
