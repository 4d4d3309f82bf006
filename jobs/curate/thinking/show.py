"""Draw the charts of chain-of-thought curation: a funnel, and images with their instruction and reasoning."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from nextscale.infra.outputs.manifest import FileEntry, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.show import show_documents, show_stages


def show_thinking(
    output: Output, report: Reporter, catalogue: pa.Table, stages: Sequence[str], files: Sequence[FileEntry]
) -> None:
    """Publish a funnel chart of the stages, and a contact sheet of documents from the tars among `files`."""
    show_stages(output, report, catalogue, stages, "Images kept by each stage")
    tars = [file.path for file in files if file.path.endswith(".tar")]
    show_documents(output, report, "documents", tars, columns=4, cell=220, label_lines=12)
