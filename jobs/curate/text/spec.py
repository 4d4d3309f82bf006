"""Declare the facts that shared code needs about the family `text`."""

from nextscale.infra.family_spec import FamilySpec, SourceSpec, TextSpec

SPEC = FamilySpec(
    name="text",
    title="text",
    description="Text without images, which keeps up the model's command of language.",
    source=SourceSpec(
        description="Texts",
        record_kind="text",
        measuring_stage="text/scored",
        preview_stage="text/mixed",
        required_keys=("text",),
        optional_keys=("subset",),
        unit="texts",
        limits_section="",
    ),
    enabled_by="sources.text",
    images=0,
    noun="text",
    target="plain_text",
    texts=TextSpec(cleaning="none"),
    joins_finetuning=False,
    command_label="continue text",
    default_weight=None,
    reserved_names="opening characters words word_length symbols alphabetic stop_words bullet_lines "
    "ellipsis_lines repeated_lines top_phrase signature drop short long few_words not_words "
    "no_stop_words bullets ellipses repeated_phrase turns sentence_hashes",
)
