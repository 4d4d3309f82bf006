"""Tables are merged as Arrow would merge them, also if a column exceeds 2 GiB."""

import pyarrow as pa
import pytest

from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import table_bytes
from nextscale.jobs.curate.catalogue import merge


@pytest.mark.parametrize("rows", [0, 3])
def test_small_tables_give_the_bytes_of_arrows_own_sort(rows):
    first = pa.table({"key": ["b", "a", "b"], "frames": [[b"1"], None, []]}, metadata={"format": "2"})[:rows]
    second = pa.table({"key": ["b", "0"], "score": [0.5, 1.0]})[:rows]
    expected = pa.concat_tables([first, second], promote_options="default").sort_by("key")
    assert table_bytes(merge_sorted([first, second], "key")) == table_bytes(expected)


def test_a_widened_column_is_merged_with_an_ordinary_one():
    def make(key, type_):
        return pa.table(
            {"key": [key], "images": pa.array([[{"jpeg": key}]], pa.list_(pa.struct({"jpeg": type_})))}
        )

    merged = merge_sorted([make("b", pa.binary()), make("a", pa.large_binary())], "key")
    assert merged == pa.concat_tables(make(key, pa.large_binary()) for key in "ab")
    with pytest.raises(pa.ArrowTypeError):
        merge_sorted([merged, pa.table({"key": [1]})], "key")


@pytest.mark.integration
def test_the_thumbnails_of_a_default_drop_are_merged():
    thumbnails = pa.array([b"%3400d" % number for number in range(10_000)])  # All tables share this memory.
    tables = [
        pa.table({"source": [f"{tar:02d}#{n:04d}" for n in range(10_000)], "thumbnail": thumbnails})
        for tar in range(64)
    ]
    with pytest.raises(pa.ArrowInvalid, match="overflow"):
        pa.concat_tables(tables).take([0])
    merged = merge(tables)
    rows = [(row["source"], int(row["thumbnail"])) for row in merged.take([2, 639_999]).to_pylist()]
    assert (len(merged), rows) == (640_000, [("00#0002", 2), ("63#9999", 9999)])
