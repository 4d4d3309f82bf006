"""Declare the facts that shared code needs about the family `web`."""

from nextscale.infra.family_spec import IMAGE_NAMES, FamilySpec, SourceSpec

SPEC = FamilySpec(
    name="web",
    title="web pages",
    description="A web page's texts and images in order, from which the model learns to mix both.",
    source=SourceSpec(
        description="Web pages with their images",
        record_kind="page",
        measuring_stage="web/scored",
        preview_stage="web/interleaved",
        default_kind="pages",
        required_keys=("parts",),
        optional_keys=("metadata",),
        unit="pages",
        limits_section="images",
        has_thumbnails=True,
        rows_share_images=False,
    ),
    enabled_by="sources.web",
    min_side_settings={"web/interleaved": "curation.web.images.min_side"},
    piece_stage="web/interleaved",
    stage_units={"web/interleaved": "pieces"},
    reserved_names=f"{IMAGE_NAMES} opening characters words word_length symbols alphabetic stop_words "
    "bullet_lines ellipsis_lines repeated_lines top_phrase signature short long few_words not_words "
    "no_stop_words bullets ellipses repeated_phrase text_bytes navigation_characters pictures lost_images "
    "image_thumbnails image_measures embedded_images page_text dropped_images pieces page parents text_start "
    "content_hash no_image only_text turns drop dropped_markup sentence_hashes",
)
