"""Define the settings of the job `index/<benchmark>`, which indexes a benchmark for decontamination."""

from __future__ import annotations

from typing import Annotated

from nextscale.infra.config.section import Section, Weights

INDEX = "index/"
"""The prefix of the asset keys of the benchmarks' indexes."""


class Dataset(Section):
    """A benchmark to decontaminate against, given as a Hugging Face dataset in Parquet or Arrow files.

    The images in all of its columns are compared.
    """

    path: Annotated[str, Weights("dataset")]
    """The dataset's folder, or its name on Hugging Face, from where all its splits are downloaded."""
    text_column: str | None = "question"
    """The column that holds the prompts. With null, only images are compared."""
    images: bool = True
    """Whether to compare images. Set it to false if the dataset has none, or you do not have them."""


class IndexSettings(Section):
    """The settings of the job `index/<benchmark>`. Without `dataset`, its input is `prompts/<benchmark>`."""

    dataset: Dataset | None = None
