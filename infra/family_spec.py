"""Define `FamilySpec`, in which a data family declares the facts that shared code needs about it.

The defaults suit an ordinary document: any number of texts and images, with the loss on all of them. See
"Adding a family" in CONTRIBUTING.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

IMAGE_KEYS = ("caption", "group", "metadata", "truth")
"""The optional keys of a source plug-in's record that is one image or one video."""

IMAGE_NAMES = (
    "format width height entropy sharpness contrast colourfulness border frame "
    "perceptual_hash colours luminance thumbnail small aspect solid blurred aesthetic "
    "similarity reference target unpadded_box"
)
"""The columns and rejection reasons of the shared image filters, for `FamilySpec.reserved_names`."""

Layout = Literal["document", "images", "slider", "clip"]


@dataclass(frozen=True, kw_only=True)
class SourceSpec:
    """The properties of a family's raw dataset, for a family that has a key in the recipe's `sources`."""

    description: str
    """The description that Dagster shows for the asset `raw/<family>`."""
    record_kind: str
    """The type of the source's records, which `jobs/ingest/sources/__init__.py` maps to a class.

    `image` is a single image, with or without texts.
    """
    unit: str
    """The plural noun under which the measured records are counted, such as `clips`."""
    measuring_stage: str
    """The name of the asset that first decodes the source's records.

    `nextscale forget` reads the signatures of images from this asset's outputs, and `--purge` removes the
    thumbnails from them.
    """
    preview_stage: str
    """The name of the last asset that can be built from this raw dataset alone, such as `t2i/captioned`.

    `nextscale inspect` suggests building this asset.
    """
    default_kind: str | None = None
    """The default for the source's `kind` key, or None if the recipe must set that key."""
    required_keys: tuple[str, ...]
    """The keys that a source plug-in must provide in each record."""
    optional_keys: tuple[str, ...] = ()
    """The keys that a source plug-in may provide in a record, in addition to `name`."""
    text_label: str = "a text"
    """The words for a record's text in the counts of `nextscale inspect`, as in "12 with a caption"."""
    limits_section: str = "filters"
    """The section of `curation.<family>` that has `max_bytes`, or "" if that key is at the top."""
    has_thumbnails: bool = False
    """Whether the measuring stage stores thumbnails, which the web UI shows for rejected records."""
    rows_share_images: bool = True
    """Whether many rows of a table may have the same images, and differ only in their texts."""
    curation_for_preview: Mapping[str, object] = field(default_factory=dict)
    """The section `curation.<family>` that `nextscale inspect` adds to the command that it suggests."""


@dataclass(frozen=True, kw_only=True)
class TextSpec:
    """The properties of a family's texts, for searching and correcting them."""

    cleaning: Literal["one_line", "strip", "none"] = "strip"
    """How a corrected text is cleaned. `strip` keeps its line breaks and its inner indentation."""
    in_catalogue: Literal["all", "first", "excerpt"] = "excerpt"
    """Which of a document's texts its catalogue row has. The other texts are read from the tars."""
    is_single: bool = False
    """Whether every document has exactly one text."""
    purposes: tuple[Literal["description", "instruction", "reply"], ...] = ("instruction",)
    """What a document's texts are for, in order, for the text checks. The last holds for the rest."""
    required_columns: tuple[str, ...] = ()
    """The catalogue columns with the texts that a rejected record needs in order to be restored."""


@dataclass(frozen=True, kw_only=True)
class FamilySpec:
    """The properties of one data family that code outside the family's own modules depends on."""

    name: str

    # The recipe

    source: SourceSpec | str
    """The family's raw dataset or, if it has none, the name of the family that it is built from."""
    enabled_by: str
    """The recipe key that enables curation for this family."""
    generated_by: str | None = None
    """The recipe key that makes the family generate documents from curated `t2i` images, if it can."""
    default_weight: float | None = 0.1
    """The family's mixture weight in a recipe that trains on whichever sources are set, such as `unified`.

    For example, setting `sources.web` adds `web: 0.1` to the mixture, although the recipe's `fit.mixture`
    does not list `web`. Such a family also joins the recipe `finetune`. If this is None, the family is
    trained on only by recipes that list it.
    """
    joins_finetuning: bool = True
    """Whether `fit.sources`, which the recipe `finetune` uses, can add the family to a training."""
    reserved_names: str = IMAGE_NAMES
    """The family's columns and rejection reasons, separated by spaces. No score may have such a name."""
    min_side_settings: Mapping[str, str] = field(default_factory=dict)
    """A map from an asset's name to the recipe key that sets the minimum side of the family's target images.

    Each asset is the first that knows the sizes of these images. It warns about images that are too small for
    a level (a training resolution).
    """

    # The documents

    target: Literal["interleaved", "image", "reasoned_image", "answer", "plain_text"] = "interleaved"
    """The part of a document that the model learns to generate, and that evaluation sheets show.

    An `interleaved` document is generated as a whole, and is cut to the `max_frames` images of each level. An
    `answer` is a text about input images.
    """
    images: int | None = None
    """The number of images in a typical document. If it is None, `Behaviour.count_images` estimates it."""
    texts: TextSpec = TextSpec()
    has_topics: bool = False
    """Whether the family's documents are about curated `t2i` images, and so have their topics and scores."""
    has_aligned_images: bool = False
    """Whether a document's images match pixel by pixel, so that a face must be blurred in all of them."""
    is_held_out_by_group: bool = False
    """Whether the documents with the same `metadata["group"]` are held out together."""

    # Stages that need special treatment

    written_stage: str | None = None
    """The asset that makes documents by adding texts to curated `t2i` images, such as `thinking/written`.

    A correction of such a document is matched by its image, so it still applies when the texts change.
    """
    pair_stage: str | None = None
    """The asset that writes the documents, if each pairs two records: its `reference` and its `target`."""
    piece_stage: str | None = None
    """The asset that writes the documents, if each is a piece of a record, with `parents` and `pictures`."""
    names_only_stage: str | None = None
    """The family's last asset, if its catalogue names the records but lacks their texts and measures.

    For example, `edit/mixed` only combines real and synthetic edits. The web UI reads their instructions
    from the catalogues of that asset's inputs.
    """
    restores_with: str | None = None
    """The dotted key of a recipe section that restoring needs. It becomes `CorrectSettings.section`."""
    stage_units: Mapping[str, str] = field(default_factory=dict)
    """The noun under which records are counted, for each asset that changes what a record is.

    For example, the source of `subject` is counted in images. With `{"subject/candidates": "pairs"}`, that
    asset and the assets after it are counted in pairs.
    """

    # Labels and exports

    title: str
    """The family's name in headings, such as `text-to-image`."""
    description: str = ""
    """One sentence that tells a newcomer what a document of the family is, and what it teaches the model."""
    noun: str = "document"
    """The word for one curated document. Its plural must end in an added `s`."""
    layout: Layout = "document"
    """How the web UI's viewer shows a record.

    `document` shows its texts and images in order, and `images` shows its images side by side. `slider` lays
    two images over each other, and `clip` plays a video.
    """
    command_label: str | None = "continue"
    """The label of the `nextscale generate` command that a run suggests, or None to suggest no command."""
    export_formats: tuple[str, ...] = ("parquet",)
    """The formats that `nextscale export-dataset` can write."""
    hub_task: str = "any-to-any"
    """The task category of an exported dataset on the Hugging Face Hub."""

    @property
    def generates_images(self) -> bool:
        """Whether the family teaches a model to generate images."""
        return self.target not in ("answer", "plain_text")
