"""Jobs on a cluster receive their settings as JSON: every kind of source arrives as what it was."""

from __future__ import annotations

from typing import Any, get_args

import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.infra.job import JobSpec, load_job, spec_type
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.pipelines.project import load_recipe

FAMILIES = {
    "t2i": kinds.OneT2I,
    "understanding": kinds.OneUnderstanding,
    "edit": kinds.OneEdit,
    "subject": kinds.OneSubject,
    "video": kinds.OneVideo,
    "text": kinds.OneText,
    "thinking": kinds.OneThinking,
}
SOURCES = [(family, kind) for family, union in FAMILIES.items() for kind in get_args(union) or (union,)]
VALUES = {"count": 8, "size": 64}


def build_section(kind: type[Any]) -> Any:
    values = {
        name: build_section(field.annotation) if name == "columns" else VALUES.get(name, "s3://bucket/data")
        for name, field in kind.model_fields.items()
        if field.is_required()
    }
    return kind(**values)


@pytest.mark.parametrize(("family", "kind"), SOURCES, ids=lambda one: getattr(one, "__name__", one))
def test_every_job_reads_the_source_of_the_recipe(family: str, kind: type[Any]) -> None:
    source = build_section(kind)
    demo = load_recipe(ALL_FAMILIES)
    recipe = demo.model_copy(update={"sources": demo.sources.model_copy(update={family: source})})
    received = 0
    for asset in job_assets(recipe):
        if asset.group != f"curation_{family}":
            continue
        spec = JobSpec(asset=asset.key, fingerprint="f", output="o", settings=asset.settings(recipe, None))
        arrived = spec_type(load_job(asset.job)).model_validate_json(spec.model_dump_json())
        if found := getattr(arrived.settings, "source", None):
            assert type(found) is type(spec.settings.source), asset.key
            received += 1
    assert received
