"""Say which of the files that were recognised in a folder a source reads, according to its listing.

Recognition only guesses from samples. Every statement that files are read or left out therefore comes from
`scan`, which also lists the source for a run.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from nextscale.jobs.ingest.sources.survey.proposal import Proposal
from nextscale.jobs.ingest.sources.survey.scan import Scan, scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting


@dataclass(frozen=True)
class Coverage:
    """Descriptions of groups of recognised files, such as `1 zip file with images`, by their use."""

    also_read: tuple[str, ...] = ()
    """The files that a source uses besides the files for which it was proposed."""
    left_out: tuple[str, ...] = ()

    def lines(self) -> Iterator[str]:
        """Yield a line for the further files that are read, and a line for the files that are left out."""
        if self.also_read:
            yield f"also read: {'; '.join(self.also_read)}"
        if self.left_out:
            yield f"also found, and left out: {'; '.join(self.left_out)}"


def scan_proposal(proposal: Proposal, setting: Setting) -> Scan:
    """List a source as a run does, and reuse the proposal's files if both have the same folder."""
    return scan(setting, proposal.tree if setting.root.folder == proposal.folder else tree_of(setting))


def find_coverage(proposal: Proposal, listed: Scan) -> Coverage:
    """Divide a proposal's recognised files into those that a listing uses and those that it leaves out."""
    also_read, left_out = [], []
    for find in filter(None, [proposal.found, *proposal.others]):
        used = [file for file in find.files if file.uri in listed.used]
        unused = [file for file in find.files if file.uri not in listed.used]
        if used and find is not proposal.found:
            also_read.append(str(replace(find, files=used)))
        if unused and find is proposal.found:
            left_out.append(f"{len(unused):,} of the {find}")
        elif unused:
            left_out.append(str(replace(find, files=unused)))
    return Coverage(tuple(also_read), tuple(left_out))
