"""A recipe generates the records that its release generated: the same bytes under the same names."""

import hashlib
from dataclasses import asdict
from pathlib import Path

import pytest

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.sample_data.scenes import source as scenes
from nextscale.pipelines.project import load_recipe

RECIPE = str(Path(__file__).with_name("recipes-0.1.0") / "everything.yaml")

SOURCES = [
    ("t2i", "{kind: scenes, count: 60, size: 32}", "87079f06dffe20cd", "91cbe2fd83b285d5"),
    ("edit", "{kind: scene_edits, count: 80, wrong: 0.3, seed: 5}", "8e10e9ed7f40a40e", "85bd2559c30ca431"),
    ("subject", "{kind: scene_albums, count: 30, size: 32}", "900772c4292e8d1f", "fedd259d27d51e2e"),
    ("text", "{kind: scene_texts, count: 100}", "4cdd5738137fa740", "30dad5caf34f3944"),
]
"""With checksums of the records that releases 0.1.0 and 0.1.1 generate."""


def sources(number, *overrides):
    return load_recipe(RECIPE, [f"format={number}", *overrides]).sources


@pytest.mark.parametrize("number", [1, 2])
@pytest.mark.parametrize(("family", "text", "first", "second"), SOURCES, ids=[row[0] for row in SOURCES])
def test_records_are_those_of_the_release(number, family, text, first, second):
    source = sources(number, f"sources.{family}={text}").given()[family]
    (shard,) = scenes.list_shards(source, [])
    rows = [asdict(record) for record in read_records(source, shard, 10**9)]
    newer = ("split", "cells", *(["group"] if family == "edit" else []))  # The checksums lack these fields.
    assert {row.pop(name) for row in rows for name in newer} == {None}
    records = [list(row.values()) for row in rows]
    assert hashlib.sha256(repr(records).encode()).hexdigest()[:16] == (first if number == 1 else second)


def test_parts_of_a_mix_have_the_generator_of_their_format_and_listings_of_their_own():
    first, second = (sources(number).t2i.parts["drawn"] for number in (1, 2))
    assert (first.generator, second.generator) == (1, 2)
    assert scenes.list_shards(first, []) != scenes.list_shards(second, [])


def test_later_options_need_the_later_generator():
    option = "sources.t2i.parts.drawn.hold_out=true"
    with pytest.raises(UserError, match="hold_out needs `generator: 2`"):
        sources(1, option)
    assert sources(1, option, "sources.t2i.parts.drawn.generator=2").t2i.parts["drawn"].hold_out
    assert sources(1, "sources.video={kind: scene_videos, count: 1}").video.generator == 2
