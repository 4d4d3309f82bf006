"""Declare the facts that shared code needs about the family `subject`."""

from nextscale.infra.family_spec import IMAGE_KEYS, IMAGE_NAMES, FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="subject",
    title="subject",
    description="Two images of one subject, from which the model learns to show a subject in a new scene.",
    source=SourceSpec(
        description="Groups of related images",
        record_kind="image",
        measuring_stage="subject/scored",
        preview_stage="subject/grouped",
        default_kind="folder",
        required_keys=("image",),
        optional_keys=IMAGE_KEYS,
        text_label="a caption",
        unit="images",
        has_thumbnails=True,
        rows_share_images=False,
    ),
    enabled_by="sources.subject",
    images=2,
    min_side_settings={"subject/grouped": "curation.subject.filters.min_side"},
    layout="images",
    noun="subject pair",
    target="image",
    texts=TextSpec(cleaning="one_line", in_catalogue="all", is_single=True),
    pair_stage="subject/confirmed",
    stage_units={"subject/candidates": "pairs"},
    command_label="same subject",
    default_weight=None,
    reserved_names=f"{IMAGE_NAMES} subject subject_type instruction alone dissimilar too_similar "
    "adjusted_similarity in_large_group",
)
