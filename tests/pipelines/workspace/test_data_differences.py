"""Two sets of packs are compared by source record, across drops, and the result is read in pages."""

from types import SimpleNamespace

import pyarrow as pa

from nextscale.assets.home.locate import Place
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.pipelines.workspace.data.data_differences import compare_data
from nextscale.pipelines.workspace.models.model_data import PackedData

ODD = "it's\"; --?"


def publish(folder, ids, **columns):
    output = Output(str(folder))
    table = pa.table({name: pa.array(values, pa.string()) for name, values in columns.items()})
    entry = output.publish_table(CATALOGUE, table.append_column("sample_id", pa.array(ids, pa.uint64())))
    output.commit(
        Manifest(asset="t2i/captioned", partition=None, fingerprint="", files=[entry], counts=Counts())
    )
    return Place(SimpleNamespace(family="t2i"), None, output.uri, "", {})


def publish_drop(folder, names, texts):
    same = {"status": ["kept"] * len(names), "unit": ["0"] * len(names)}
    return publish(
        folder, list(names), source=names.values(), text=[texts.get(one, "old") for one in names], **same
    )


def test_each_kind_of_change_is_counted_named_and_paged(tmp_path):
    shared = publish_drop(tmp_path / "shared", {0: "same", 1: "rejected"}, {})
    before = {2: "renamed", 3: ODD, 4: "video#t=0-1", 5: "video#t=1-2", 6: "table#0", 7: "table#1"}
    after = {2: "moved", 3: ODD, 4: "video#t=0-1", 7: "table#0", 11: "d", 10: "c", 9: "b", 8: "a"}
    old, new = (
        PackedData(
            publish(tmp_path / f"{side}-packs", [0, 1, *names], reason=map(reasons.get, [0, 1, *names])),
            [
                shared,
                publish_drop(tmp_path / side, names, texts),
                publish_drop(tmp_path / f"{side}-empty", {}, {}),
            ],
            [],
        )
        for side, names, texts, reasons in (
            ("old", before, {}, {}),
            ("new", after, {3: ODD}, {1: "over_token_cap", 3: "held_out"}),
        )
    )
    with compare_data(old, new) as found:
        assert found.describe() == [
            "4 records added: a, b, c, ...",
            "2 records removed: rejected, table#0",
            f"2 records changed: {ODD}, video",
        ]
        assert [one.source for one in found.read_page(1, 2)] == ["b", "c", "table#0", "video"]
        _, edited, _ = found.read_page(0, 1)
        assert [one.texts for one in (*edited.before, *edited.after)] == [["old"], [ODD]]
    with compare_data(old, old) as found:
        assert (found.count_changes(), found.read_page(0, 9)) == ({}, [])
