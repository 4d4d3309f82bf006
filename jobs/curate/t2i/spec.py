"""Declare the facts that shared code needs about the family `t2i`."""

from nextscale.infra.family_spec import IMAGE_KEYS, IMAGE_NAMES, FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="t2i",
    title="text-to-image",
    description="An image with its caption, from which the model learns to generate an image for a text.",
    source=SourceSpec(
        description="Images with captions",
        record_kind="image",
        measuring_stage="t2i/scored",
        preview_stage="t2i/captioned",
        default_kind="folder",
        required_keys=("image",),
        optional_keys=IMAGE_KEYS,
        text_label="a caption",
        unit="images",
        has_thumbnails=True,
        rows_share_images=False,
    ),
    enabled_by="sources.t2i",
    has_topics=True,
    images=1,
    min_side_settings={"t2i/filtered": "curation.t2i.filters.min_side"},
    layout="images",
    noun="captioned image",
    target="image",
    texts=TextSpec(
        purposes=("description",),
        cleaning="one_line",
        in_catalogue="all",
        is_single=True,
        required_columns=("caption",),
    ),
    joins_finetuning=False,
    command_label=None,
    export_formats=("imagefolder", "webdataset", "parquet"),
    hub_task="text-to-image",
    default_weight=None,
    reserved_names=f"{IMAGE_NAMES} text topic subtopic topic_probability low_aesthetic",
)
