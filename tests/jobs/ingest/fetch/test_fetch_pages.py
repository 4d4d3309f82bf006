"""The images of web pages are downloaded one by one, and a page outlives those that it cannot get."""

import json
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from web_pages import format_page, read_folder, write_files

from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.ingest.sources.read import read_pages
from nextscale.jobs.ingest.sources.settings import PageFolderSource, Sources
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.ingest.sources.survey.proposal import propose


def write_table(folder, kind, pages):
    """Write pages, each a list of pairs of a text and the URL after it, in a dataset's published layout."""
    folder.mkdir()
    rows = []
    for page in pages:
        if kind == "mmc4":
            images = [{"raw_url": url, "matched_text_index": n} for n, (_, url) in enumerate(page)]
            rows.append({"text_list": [text for text, _ in page], "image_info": images[::-1], "url": "here"})
        else:
            about = (
                json.dumps({"url": "here", "warc_filename": "a"}) if kind == "obelics" else {"url": "here"}
            )
            texts = [one for text, _ in page for one in (text, None)]
            images = [one for _, url in page for one in (None, url)]
            rows.append({"texts": texts, "images": images, "general_metadata": about})
    rows.append(dict.fromkeys(rows[0]))
    if kind == "mmc4":
        with zipfile.ZipFile(folder / "docs_shard_0_v2.jsonl.zip", "w", zipfile.ZIP_DEFLATED) as archive:
            archive.writestr("docs_shard_0_v2.jsonl", "\n".join(map(json.dumps, rows)))
    else:
        pq.write_table(pa.Table.from_pylist(rows), folder / "0.parquet")
    return str(folder)


def read(source, folder, wanted=None):
    return [page for shard in read_shards(folder) for page in read_pages(source, shard, 1 << 20, wanted)]


@pytest.mark.parametrize("kind", ["omnicorpus_cc", "obelics", "mmc4"])
def test_a_published_dataset(kind, tmp_path, server, limits, fetch, make_picture):
    paths = [["/picture/1", "/status/404", "/noai", "/picture/2"], ["/status/404"], ["/picture/3"] * 2]
    pages = [[(text, server.url(path)) for text, path in zip("ABCD", some, strict=False)] for some in paths]
    settings = propose(write_table(tmp_path / "in", kind, pages), "web").settings
    assert settings["kind"] == kind
    source = Sources(web=settings | {"fetch": limits()}).web
    folder = fetch(source, family="web")
    assert read_catalogue(folder)["reason"].to_pylist() == [None, "gone", None, "bad_page"]
    first, last = read(source, folder)
    assert format_page(first).replace(server.url("/picture/"), "").split() == [
        "A[1]",
        "B[gone]",
        "C[noai]",
        "D[2]",
    ]
    assert first.images + last.images == tuple(map(make_picture, (1, 2, 3, 3)))
    assert json.loads(first.metadata)["url"] == "here"
    assert read(source, folder, frozenset([last.source])) == [last]


def test_a_local_page_downloads_only_with_fetch_and_retries_only_what_failed(
    tmp_path, server, limits, fetch, make_picture
):
    one, two, unneeded = (server.url(f"/picture/{n}") for n in (1, 2, 3))
    files = {
        "a.md": f"![]({one})![]({two})",
        "b.html": f'<img src=b.png srcset="{unneeded} 2x"><img src="{one}">',
    }
    site = write_files(tmp_path / "site", files | {"b.png": make_picture(4)})
    assert list(map(format_page, read_folder(site))) == ["[not_downloaded]" * 2, "[b.png][not_downloaded]"]
    assert not server.requests
    for number, seeds in enumerate([[(2,), (4,)], [(1, 2), (4, 1)]]):
        server.down = set() if number else {"/picture/1"}
        source = PageFolderSource(uri=str(site), fetch=limits(attempts=1, round=number))
        pages = read(source, fetch(source, f"round-{number}", "web"))
        assert [page.images for page in pages] == [tuple(map(make_picture, some)) for some in seeds]
    assert server.requests == {"/picture/1": 4, "/picture/2": 1}
