"""Declare the data families, with one `FamilySpec` each. All other lists of families derive from these.

A family is a type of training task, such as text-to-image or editing. It has its own curation stages and its
own weight in a training stage's mixture. No field of a spec has a default, so that a new family has to set
every field explicitly. See "Adding a family" in CONTRIBUTING.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, get_args

Family = Literal["t2i", "understanding", "edit", "subject", "video", "text", "thinking", "in_context"]
"""The family names, in the same order as in `FAMILY_SPECS`. Type checkers need them written out."""

RecordKind = Literal["image", "edit", "dialogue", "video", "text"]
"""The type of a source's records. `image` is a single image, with or without texts."""


@dataclass(frozen=True, kw_only=True)
class SourceSpec:
    """The properties of a family's raw dataset, for a family that has a key in the recipe's `sources`."""

    description: str
    """The description that Dagster shows for the asset `raw/<family>`."""
    record_kind: RecordKind
    """The type of the source's records.

    It selects the reader, the inputs that scores receive, and how `nextscale forget` recognises a record.
    """
    measuring_stage: str
    """The name of the asset that first decodes the source's records.

    `nextscale forget` reads the signatures of images from this asset's outputs, and `--purge` removes the
    thumbnails from them.
    """
    preview_stage: str
    """The name of the last asset that can be built from this raw dataset alone, such as `t2i/captioned`.

    `nextscale inspect` suggests building this asset.
    """
    default_kind: str | None
    """The default for the source's `kind` key, or None if the recipe must set that key."""
    required_keys: tuple[str, ...]
    """The keys that a source plug-in must provide in each record."""
    optional_keys: tuple[str, ...]
    """The keys that a source plug-in may provide in a record, in addition to `name`."""


@dataclass(frozen=True, kw_only=True)
class FamilySpec:
    """The properties of one data family that code outside the family's own modules depends on."""

    name: Family
    source: SourceSpec | Family
    """The family's raw dataset or, if it has none, the name of the family that it is built from."""
    enabled_by: str
    """The recipe key that enables curation for this family."""
    has_topics: bool
    """Whether the family's documents are about curated `t2i` images, and so have their topics and scores."""
    images: int | None
    """The number of images in a typical document, for `nextscale plan`. None if it depends on the recipe."""
    input_images: int | None
    """The number of images in a typical document that the model reads but does not generate.

    None if it depends on the recipe.
    """
    teaches_editing: bool
    """Whether the family teaches a model to generate an image after reading an input image."""
    min_side_settings: Mapping[str, str]
    """A map from an asset's name to the recipe key that sets the minimum side of the family's target images.

    Each asset is the first that knows the sizes of these images. It warns about images that are too small for
    a level (a training resolution).
    """


_IMAGE_KEYS = ("caption", "group", "metadata", "truth")

# Add new families at the end: packing stores the position of a document's family.
FAMILY_SPECS = (
    FamilySpec(
        name="t2i",
        source=SourceSpec(
            description="Images with captions",
            record_kind="image",
            measuring_stage="t2i/scored",
            preview_stage="t2i/captioned",
            default_kind="folder",
            required_keys=("image",),
            optional_keys=_IMAGE_KEYS,
        ),
        enabled_by="sources.t2i",
        has_topics=True,
        images=1,
        input_images=0,
        teaches_editing=False,
        min_side_settings={"t2i/filtered": "curation.t2i.filters.min_side"},
    ),
    FamilySpec(
        name="understanding",
        source=SourceSpec(
            description="Dialogues about images",
            record_kind="dialogue",
            measuring_stage="understanding/checked",
            preview_stage="understanding/dialogues",
            default_kind=None,
            required_keys=("turns",),
            optional_keys=("images", "subset"),
        ),
        enabled_by="curation.understanding",
        has_topics=True,
        images=1,
        input_images=1,
        teaches_editing=False,
        min_side_settings={},
    ),
    FamilySpec(
        name="edit",
        source=SourceSpec(
            description="Images before and after an edit, with its instruction",
            record_kind="edit",
            measuring_stage="edit/scored",
            preview_stage="edit/audited",
            default_kind="pairs",
            required_keys=("before", "after", "instruction"),
            optional_keys=("task", "subset", "truth"),
        ),
        enabled_by="curation.edit",
        has_topics=False,
        images=2,
        input_images=1,
        teaches_editing=True,
        min_side_settings={
            "edit/synthetic": "curation.t2i.filters.min_side",
            "edit/size_matched": "curation.edit.filters.min_side",
        },
    ),
    FamilySpec(
        name="subject",
        source=SourceSpec(
            description="Groups of related images",
            record_kind="image",
            measuring_stage="subject/scored",
            preview_stage="subject/grouped",
            default_kind="folder",
            required_keys=("image",),
            optional_keys=_IMAGE_KEYS,
        ),
        enabled_by="sources.subject",
        has_topics=False,
        images=2,
        input_images=1,
        teaches_editing=True,
        min_side_settings={"subject/grouped": "curation.subject.filters.min_side"},
    ),
    FamilySpec(
        name="video",
        source=SourceSpec(
            description="Videos",
            record_kind="video",
            measuring_stage="video/scored",
            preview_stage="video/interleaved",
            default_kind="folder",
            required_keys=("video",),
            optional_keys=_IMAGE_KEYS,
        ),
        enabled_by="sources.video",
        has_topics=False,
        images=None,
        input_images=None,
        teaches_editing=True,
        min_side_settings={"video/filtered": "curation.video.filters.min_side"},
    ),
    FamilySpec(
        name="text",
        source=SourceSpec(
            description="Texts",
            record_kind="text",
            measuring_stage="text/scored",
            preview_stage="text/mixed",
            default_kind=None,
            required_keys=("text",),
            optional_keys=("subset",),
        ),
        enabled_by="sources.text",
        has_topics=False,
        images=0,
        input_images=0,
        teaches_editing=False,
        min_side_settings={},
    ),
    FamilySpec(
        name="thinking",
        source=SourceSpec(
            description="Instructions, reasoning and images",
            record_kind="image",
            measuring_stage="thinking/scored",
            preview_stage="thinking/triplets",
            default_kind=None,
            required_keys=("image", "instruction", "reasoning"),
            optional_keys=("metadata",),
        ),
        enabled_by="curation.thinking",
        has_topics=True,
        images=1,
        input_images=0,
        teaches_editing=False,
        min_side_settings={"thinking/triplets": "curation.thinking.filters.min_side"},
    ),
    FamilySpec(
        name="in_context",
        source="edit",
        enabled_by="curation.edit.in_context",
        has_topics=False,
        images=None,
        input_images=None,
        teaches_editing=True,
        min_side_settings={},
    ),
)

FAMILIES: tuple[Family, ...] = tuple(spec.name for spec in FAMILY_SPECS)
assert get_args(Family) == FAMILIES, "`Family` and FAMILY_SPECS must have the same names in the same order"

SOURCE_SPECS: dict[str, SourceSpec] = {
    spec.name: spec.source for spec in FAMILY_SPECS if isinstance(spec.source, SourceSpec)
}
"""The `SourceSpec` of each family that can have its own raw dataset, keyed by family name."""

BUILT_FROM: dict[str, Family] = {
    spec.name: spec.source for spec in FAMILY_SPECS if not isinstance(spec.source, SourceSpec)
}
"""A map from each family without a raw dataset to the family whose documents it is built from."""

TEXT_ONLY = tuple(spec.name for spec in FAMILY_SPECS if spec.images == 0)
"""The names of the families whose documents contain no images."""


def families_with_records(*kinds: RecordKind) -> tuple[str, ...]:
    """Return the names of the families whose raw dataset has records of one of the given kinds."""
    return tuple(name for name, source in SOURCE_SPECS.items() if source.record_kind in kinds)
