"""Which copies of forgotten records stay: found by their bytes, and by what curation says of duplicates."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from small_project import small_recipe

from nextscale.assets.checks import Published
from nextscale.assets.curate.t2i import EARLIER_COPIES
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.forget import Copy, find_copies, plan_forgetting, to_forget
from nextscale.assets.lineage.home import LineageOutputs
from nextscale.assets.lineage.trace import trace_records
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.jobs.curate.catalogue import set_column
from nextscale.pipelines.workspace.home import Workspace

SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("source", pa.string()),
        ("status", pa.string()),
        ("reason", pa.string()),
        ("sha256", pa.string()),
        ("duplicate_of", pa.uint64()),
    ]
)


def row(number: int, sha256: str, reason: str | None = None, copy_of: int | None = None) -> dict[str, Any]:
    status = "rejected" if reason else "kept"
    values = (number, f"/in#{number}.png", status, reason, sha256, copy_of)
    return dict(zip(SCHEMA.names, values, strict=True))


ROWS = [
    row(1, "aa"),
    row(2, "aa", "exact_duplicate", 1),
    row(3, "bb", "near_duplicate", 1),
    row(4, "cc", "in_earlier_drop", 1),
    row(5, "dd", "near_duplicate", 4),
    row(6, "ee"),
    row(7, "ff", "near_duplicate", 6),
]


def test_copies_are_found_from_any_of_them(tmp_path: Path) -> None:
    recipe = small_recipe()
    scored = next(asset for asset in job_assets(recipe) if asset.key == "t2i/scored")
    output = Output(str(tmp_path))
    files = (output.publish_table("data/catalogue.parquet", pa.Table.from_pylist(ROWS, schema=SCHEMA)),)
    counts = Counts(total=1, kept=1)
    output.commit(Manifest(asset=scored.key, partition="d", fingerprint="f", files=files, counts=counts))
    home = LineageOutputs([Place(scored, "d", str(tmp_path), "f", {})])

    def copies(number: int, forgotten: Collection[str] = ()) -> list[Copy]:
        plan = trace_records(home, recipe, [f"/in#{number}.png"])
        return find_copies(home, plan, forgotten)

    for number in range(1, 6):
        assert [copy.record for copy in copies(number)] == [
            f"/in#{n}.png" for n in range(1, 6) if n != number
        ]
    assert [copy.record for copy in copies(6)] == ["/in#7.png"]
    assert copies(1)[0] == Copy("0000000000000002", "/in#2.png", True, "rejected", "exact_duplicate")
    assert not copies(1)[1].equal
    assert copies(7, {"0000000000000006"}) == []


@pytest.mark.parametrize("key", ["t2i/scored", "text/scored"])
def test_a_takedown_covers_the_rejected_copies_but_no_similar_record(key: str, tmp_path: Path) -> None:
    recipe = small_recipe(f"sources.text={{kind: table, uri: {tmp_path}/texts, columns: {{text: text}}}}")
    asset = next(one for one in job_assets(recipe) if one.key == key)
    similar = [row(8, "gg", "in_earlier_drop", 1), row(9, "hh", "embedding_duplicate", 1)]
    table = pa.Table.from_pylist([*ROWS, *similar], schema=SCHEMA)
    table = set_column(table, "similarity", [None] * len(ROWS) + [0.97] * len(similar), pa.float64())
    output = Output(str(tmp_path / "output"))
    files = (output.publish_table("data/catalogue.parquet", table),)
    output.commit(Manifest(asset=key, partition="d", fingerprint="f", files=files, counts=Counts()))
    home = LineageOutputs([Place(asset, "d", output.uri, "f", {})])
    project = Workspace(str(tmp_path / "home"), recipe).project()
    entries = to_forget(project.home, plan_forgetting(home, project, [f"{1:016x}"]))
    assert {name for one in entries for name in one.records} == {f"/in#{n}.png" for n in range(1, 6)}


@pytest.mark.parametrize(
    ("rows", "holds"),
    [
        ([row(3, "aa"), row(4, "bb", "in_earlier_drop", 1)], True),
        ([row(2, "aa")], False),
        ([row(4, "bb", "in_earlier_drop", 9)], False),
    ],
)
def test_what_an_earlier_drop_has_is_there_and_kept_once(
    rows: list[dict[str, Any]], holds: bool, tmp_path: Path
) -> None:
    earlier, own = Output(str(tmp_path / "earlier")), Output(str(tmp_path / "own"))
    earlier.publish_table("data/looks.parquet", pa.table({"sample_id": pa.array([1, 2], pa.uint64())}))
    own.publish_table("data/catalogue.parquet", pa.Table.from_pylist(rows, schema=SCHEMA))
    manifest = Manifest(asset="t2i/deduplicated", partition="d", fingerprint="f", files=(), counts=Counts())
    output = Published(own.uri, manifest, {"t2i/deduplicated": [earlier.uri]}, None)
    assert EARLIER_COPIES.run(output).passed == holds


@pytest.mark.parametrize(("named", "holds"), [("latest", False), ("unread", True)])
def test_of_many_earlier_drops_the_check_reads_some(named: str, holds: bool, tmp_path: Path) -> None:
    earlier, own = Output(str(tmp_path / "earlier")), Output(str(tmp_path / "own"))
    earlier.publish_table("data/looks.parquet", pa.table({"sample_id": pa.array([1], pa.uint64())}))
    manifest = Manifest(
        asset="t2i/deduplicated", partition="latest", fingerprint="f", files=(), counts=Counts()
    )
    earlier.commit(manifest)
    table = pa.Table.from_pylist([row(4, "bb", "in_earlier_drop", 9)], schema=SCHEMA)
    own.publish_table(
        "data/catalogue.parquet", set_column(table, "detail", [f"like 9 of {named}"], pa.string())
    )
    output = Published(own.uri, manifest, {"t2i/deduplicated": ["unread", earlier.uri] * 16}, None)
    assert EARLIER_COPIES.run(output).passed == holds
