"""Declare the facts that shared code needs about the family `in_context`."""

from nextscale.infra.family_spec import FamilySpec, TextSpec

SPEC = FamilySpec(
    name="in_context",
    title="in-context edit",
    description="Example edits and a new image, from which the model learns to repeat an edit.",
    source="edit",
    enabled_by="curation.edit.in_context",
    noun="in-context edit",
    target="image",
    texts=TextSpec(cleaning="one_line"),
    stage_units={"in_context/composed": "pairs"},
    joins_finetuning=False,
    command_label=None,
    default_weight=None,
)
