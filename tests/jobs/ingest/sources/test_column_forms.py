"""Text and pictures are read in every form that Arrow has for them, by every reader of tables."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.jobs.ingest.sources.listed_files import read as read_located

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import list_files
from nextscale.jobs.ingest.sources.read import reader_of
from nextscale.jobs.ingest.sources.readers.url_lists import links
from nextscale.jobs.ingest.sources.settings import (
    CommonCatalogSource,
    CoyoSource,
    LlavaOneVisionSource,
    MegaMathSource,
    OmniCorpusSource,
    OneSource,
    ParquetSource,
    ReLaionSource,
    UrlSource,
)

TEXTS = ["a harbour", "a harbour", None, "a café"]

TEXT_FORMS: dict[str, Callable[[pa.Array], pa.Array]] = {
    "string": lambda texts: texts,
    "large_string": lambda texts: texts.cast(pa.large_string()),
    "string_view": lambda texts: texts.cast(pa.string_view()),
    "dictionary": lambda texts: texts.dictionary_encode(),
    "dictionary of large_string": lambda texts: texts.cast(pa.large_string()).dictionary_encode(),
    "binary": lambda texts: texts.cast(pa.binary()),
    "binary_view": lambda texts: texts.cast(pa.binary_view()),
    "named": lambda texts: pa.ExtensionArray.from_storage(pa.json_(), texts),
}
LISTS: dict[str, Callable[[pa.Array], pa.Array]] = {
    "list": lambda texts: pa.array([[None, one, "another"] if one else None for one in texts.to_pylist()]),
    "list of dictionary": lambda texts: pa.ListArray.from_arrays([0, 1, 2, 3, 4], texts.dictionary_encode()),
    "list_view": lambda texts: pa.array([[one] for one in texts.to_pylist()], pa.list_view(pa.string())),
}


def read(source: OneSource, columns: dict[str, Any]) -> list[Any]:
    pq.write_table(pa.table(columns), Path(source.uri) / "t.parquet")
    reader = reader_of(source)
    (shard,) = reader.list_shards(source, list_files(source.uri))
    if isinstance(source, UrlSource):
        return list(links(source, shard))
    return list(read_located(source, shard, 1000, None))


@pytest.mark.parametrize("form", TEXT_FORMS | LISTS)
def test_captions(tmp_path: Path, form: str) -> None:
    captions = (TEXT_FORMS | LISTS)[form](pa.array(TEXTS))
    images, urls = [b"A"] * 4, ["http://h/a.jpg"] * 4
    for source, columns in [
        (ParquetSource(uri=str(tmp_path)), {"image": images, "caption": captions}),
        (CommonCatalogSource(uri=str(tmp_path)), {"jpg": images, "blip2_caption": captions}),
        (ReLaionSource(uri=str(tmp_path)), {"url": urls, "caption": captions}),
        (CoyoSource(uri=str(tmp_path)), {"url": urls, "text": captions}),
    ]:
        assert [(r.caption, r.caption_problem) for r in read(source, columns)] == [
            (one, None) for one in TEXTS
        ]


@pytest.mark.parametrize("form", TEXT_FORMS)
def test_texts_and_urls(tmp_path: Path, form: str) -> None:
    column = TEXT_FORMS[form](pa.array(TEXTS))
    assert [r.text for r in read(MegaMathSource(uri=str(tmp_path)), {"text": column})] == TEXTS
    relaion = read(ReLaionSource(uri=str(tmp_path)), {"url": column, "caption": pa.nulls(4)})
    assert [link.url for link in relaion] == TEXTS
    # A page whose first and last elements are pictures, if only by their column.
    page = {name: pa.ListArray.from_arrays([0, 4], column) for name in ("images", "texts")}
    found = read(OmniCorpusSource(uri=str(tmp_path)), page)
    assert [(link.url, link.caption) for link in found] == [
        ("a harbour", "a harbour"),
        ("a harbour", "a harbour"),
        ("a café", None),
    ]


@pytest.mark.parametrize("type_", [pa.large_binary(), pa.binary_view(), pa.binary(1)], ids=str)
def test_pictures(tmp_path: Path, type_: pa.DataType) -> None:
    bare = pa.array([b"A", b"B", b"A"], type_)
    for images in (bare, pa.StructArray.from_arrays([bare], ["bytes"])):
        found = read(ParquetSource(uri=str(tmp_path)), {"image": images, "caption": pa.nulls(3)})
        assert [r.image for r in found] == [b"A", b"B", b"A"]
    turns = [[{"from": "human", "value": "What?"}, {"from": "gpt", "value": "A."}]] * 3
    columns = {
        "image": images,
        "conversations": turns,
        "data_source": pa.array(["s"] * 3).dictionary_encode(),
    }
    dialogues = read(LlavaOneVisionSource(uri=str(tmp_path)), columns)
    assert [(r.images, r.subset) for r in dialogues] == [((b"A",), "s"), ((b"B",), "s"), ((b"A",), "s")]


@pytest.mark.parametrize("column", ["url", "caption"])
def test_what_is_no_text_is_an_error_and_no_missing_caption(tmp_path: Path, column: str) -> None:
    columns = {"url": ["http://h"], "caption": ["a"]} | {column: [7]}
    with pytest.raises(UserError, match=f"column '{column}' holds int64, not text"):
        read(ReLaionSource(uri=str(tmp_path)), columns)
