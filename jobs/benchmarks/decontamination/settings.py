"""The settings of index/<benchmark>."""

from __future__ import annotations

from typing import Annotated

from nextscale.infra.section import Section, Weights

INDEX = "index/"
"""How the keys of the assets start."""


class Dataset(Section):
    """A benchmark as a Hugging Face dataset in Parquet or Arrow files; all its columns of images count."""

    path: Annotated[str, Weights("dataset")]
    """A folder, or a name on Hugging Face, from where all its splits are downloaded."""
    text_column: str | None = "question"
    """The column with the prompts; null: only images count."""
    images: bool = True
    """False for a dataset without images, or whose images you lack: only prompts count."""


class IndexSettings(Section):
    """index/<benchmark>, with the input prompts/<benchmark> unless it has a dataset."""

    dataset: Dataset | None = None
