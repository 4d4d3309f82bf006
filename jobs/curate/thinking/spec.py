"""Declare the facts that shared code needs about the family `thinking`."""

from nextscale.infra.family_spec import IMAGE_NAMES, FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="thinking",
    title="thinking",
    description="An instruction, reasoning and an image, from which the model learns to plan an image.",
    source=SourceSpec(
        description="Instructions, reasoning and images",
        record_kind="image",
        measuring_stage="thinking/scored",
        preview_stage="thinking/triplets",
        required_keys=("image", "instruction", "reasoning"),
        optional_keys=("metadata",),
        text_label="a caption",
        unit="images",
        has_thumbnails=True,
        curation_for_preview={"share": 0},
    ),
    enabled_by="curation.thinking",
    has_topics=True,
    images=1,
    min_side_settings={"thinking/triplets": "curation.thinking.filters.min_side"},
    noun="triplet",
    target="reasoned_image",
    texts=TextSpec(
        purposes=("instruction", "reply"), in_catalogue="all", required_columns=("instruction", "reasoning")
    ),
    generated_by="curation.thinking.share",
    written_stage="thinking/written",
    joins_finetuning=False,
    command_label=None,
    default_weight=None,
    reserved_names=f"{IMAGE_NAMES} instruction reasoning no_instruction instruction_long no_reasoning "
    "reasoning_long only_repeats",
)
