"""Declare the facts that shared code needs about the family `understanding`."""

from nextscale.infra.family_spec import FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="understanding",
    title="understanding",
    description="Questions and answers about an image, from which the model learns to describe images.",
    source=SourceSpec(
        description="Dialogues about images",
        record_kind="dialogue",
        measuring_stage="understanding/checked",
        preview_stage="understanding/dialogues",
        required_keys=("turns",),
        optional_keys=("images", "subset"),
        text_label="a dialogue",
        unit="dialogues",
        limits_section="dialogues",
    ),
    enabled_by="curation.understanding",
    has_topics=True,
    images=1,
    noun="dialogue",
    target="answer",
    generated_by="curation.understanding",
    written_stage="understanding/written",
    stage_units={"understanding/written": "images"},
    command_label="describe",
    hub_task="image-text-to-text",
    default_weight=None,
    reserved_names="pictures turns characters opening task question answer small long",
    texts=TextSpec(purposes=("reply",)),
)
