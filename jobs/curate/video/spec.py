"""Declare the facts that shared code needs about the family `video`."""

from nextscale.infra.family_spec import IMAGE_KEYS, IMAGE_NAMES, FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="video",
    title="video",
    description="Frames of a clip with their texts, from which the model learns what happens next.",
    source=SourceSpec(
        description="Videos",
        record_kind="video",
        measuring_stage="video/scored",
        preview_stage="video/interleaved",
        default_kind="folder",
        required_keys=("video",),
        optional_keys=IMAGE_KEYS,
        text_label="a caption",
        unit="clips",
        limits_section="",
        has_thumbnails=True,
        rows_share_images=False,
    ),
    enabled_by="sources.video",
    min_side_settings={"video/filtered": "curation.video.filters.min_side"},
    layout="clip",
    noun="clip",
    texts=TextSpec(purposes=("description",), cleaning="one_line", in_catalogue="first"),
    is_held_out_by_group=True,
    stage_units={"video/imported": "videos"},
    command_label="next frame",
    default_weight=None,
    reserved_names=f"{IMAGE_NAMES} start end fps rated looks_rank clarity_rank crop class intervals change "
    "speed camera camera_kind magnitude direction_variance frames frame_measures short "
    "plain unclear static candidate_times clip_signature frame_comparisons frame_size",
)
