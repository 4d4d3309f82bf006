"""A page's document has the content that was measured, also after the reader has changed."""

from dataclasses import replace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from web_pages import make_image, make_text, write_files

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.originals import ShardRows
from nextscale.jobs.curate.web.documents import build_documents
from nextscale.jobs.curate.web.score import measure_page
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.pages import parse
from nextscale.jobs.ingest.sources.read import read_pages
from nextscale.jobs.ingest.sources.settings import PageFolderSource


def test_a_changed_reader_gives_the_measured_document_or_an_error(tmp_path, monkeypatch):
    site = write_files(tmp_path / "site", {"a.md": f"{make_text(1)}\n\n![](a.png)", "a.png": 1})
    source = PageFolderSource(uri=str(site))
    (shard,) = list_shards("web", source)
    (row,) = (measure_page(page, 10**7) for page in read_pages(source, shard, 1 << 20))
    batch = ShardRows(replace(shard, home=str(tmp_path)), (row,))
    ((document, media),) = build_documents(batch, source)
    assert list(media.values()) == [make_image(1)]

    parse_page = parse.parse_page
    monkeypatch.setattr(parse, "parse_page", lambda name, _data: parse_page(name, b"Another text."))
    with pytest.raises(UserError, match=r"a\.md.*--rebuild web/scored\+"):
        list(build_documents(batch, source))

    (scored := tmp_path / "curated/web/scored/web-0000/0123/data").mkdir(parents=True)
    table = pa.table({name: [row[name]] for name in ("source", "page_text")})
    pq.write_table(table, scored / f"{shard.name}.scores.parquet")
    assert list(build_documents(batch, source)) == [(document, media)]

    write_files(site, {"a.md": "An edited page."})
    assert list(build_documents(batch, source)) == []
