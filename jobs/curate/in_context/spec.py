"""Declare the facts that shared code needs about the family `in_context`."""

from nextscale.infra.family_spec import FamilySpec, TextSpec

SPEC = FamilySpec(
    name="in_context",
    title="in-context edit",
    source="edit",
    enabled_by="curation.edit.in_context",
    noun="in-context edit",
    target="image",
    texts=TextSpec(cleaning="one_line"),
    stage_units={"in_context/composed": "pairs"},
    joins_finetuning=False,
    command_label=None,
    export_formats=(),
    default_weight=None,
)
