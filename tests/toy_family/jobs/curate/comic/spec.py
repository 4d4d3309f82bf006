from nextscale.infra.family_spec import FamilySpec, SourceSpec

SPEC = FamilySpec(
    name="comic",
    title="comics",
    enabled_by="sources.comic",
    source=SourceSpec(
        description="Comics",
        record_kind="comic",
        unit="comics",
        measuring_stage="comic/measured",
        preview_stage="comic/strips",
        required_keys=("text", "images"),
    ),
    reserved_names="pictures panels opening few_panels",
)
