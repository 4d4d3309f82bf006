"""Declare the facts that shared code needs about the family `edit`."""

from nextscale.infra.family_spec import FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="edit",
    title="edit",
    description="An image, an instruction and the edited image, from which the model learns to edit.",
    source=SourceSpec(
        description="Images before and after an edit, with its instruction",
        record_kind="edit",
        measuring_stage="edit/scored",
        preview_stage="edit/audited",
        default_kind="pairs",
        required_keys=("before", "after", "instruction"),
        optional_keys=("task", "subset", "truth"),
        text_label="an instruction",
        unit="pairs",
        limits_section="limits",
        has_thumbnails=True,
    ),
    enabled_by="curation.edit",
    images=2,
    min_side_settings={
        "edit/synthetic": "curation.t2i.filters.min_side",
        "edit/size_matched": "curation.edit.filters.min_side",
    },
    layout="slider",
    noun="edit",
    target="image",
    texts=TextSpec(
        cleaning="one_line", in_catalogue="all", is_single=True, required_columns=("instruction",)
    ),
    generated_by="curation.edit.synthetic",
    has_aligned_images=True,
    is_held_out_by_group=True,
    names_only_stage="edit/mixed",
    command_label="edit",
    hub_task="image-to-image",
    default_weight=None,
    reserved_names="instruction source_task picture_bytes format width height compared changed left top "
    "right bottom ssim psnr hash_distance before after judge follows score verdict task "
    "task_by maker made_by no_instruction instruction_long small size_mismatch unchanged "
    "frame_shift content_change tone_change detail_ratio edge_agreement peers peer_content_change "
    "peer_edge_agreement embedded_images",
)
