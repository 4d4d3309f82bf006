"""`kind: urls`: lists in any format, with any column names or none."""

import gzip
import io
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from tests.jobs.ingest.sources.listed_files import ignored, lines, listing_of, put, read_all

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.read import read_links
from nextscale.jobs.ingest.sources.settings import CoyoSource, ReLaionSource, UrlListSource

URLS = ["http://a.example/0.jpg", "https://a.example/w_1,h_2/1", "http://b.example/2.png?w=3"]
CAPTIONS = ['"Kite", she said', "two boats at a café", 'a 12" record']
PAIRS = list(zip(URLS, CAPTIONS, strict=True))


def parquet(**columns):
    file = io.BytesIO()
    pq.write_table(pa.table(columns), file)
    return file.getvalue()


def quoted(text):
    return '"' + text.replace('"', '""') + '"'


def links(folder, **settings):
    return read_all(read_links, UrlListSource(uri=str(folder), shard_records=2, **settings))


LISTS = {
    "cc3m.tsv": "".join(f"{caption}\t{url}\n" for url, caption in PAIRS),
    "cc12m.TSV.gz": gzip.compress("".join(f"{url}\t{caption}\r\n" for url, caption in PAIRS).encode()),
    "excel.csv": ("Nr;Bild;Alt-Text\n" + "".join(f"7;{url};{quoted(one)}\n" for url, one in PAIRS)).encode(
        "cp1252"
    ),
    "pages.csv": "url,image_url,alt\n"
    + "".join(f'http://c.example,"{url}",{quoted(one)}\n' for url, one in PAIRS),
    "list.txt": "".join(f"{url}\t{caption}\n" for url, caption in PAIRS).encode("utf-16"),
    "laion.parquet": parquet(
        SAMPLE_ID=[1, 2, 3], URL=URLS, TEXT=CAPTIONS, LICENSE=["all rights reserved"] * 3
    ),
    "lines.jsonl": lines({"id": "a1", "src": url, "caption": [caption]} for url, caption in PAIRS),
    "search.json": json.dumps([{"caption": caption, "url": url} for url, caption in PAIRS], indent=1),
}


@pytest.mark.parametrize("name", LISTS)
def test_urls_and_captions_are_found(tmp_path, name):
    put(tmp_path, {name: LISTS[name]})
    assert [(link.url, link.caption) for link in links(tmp_path)] == PAIRS


@pytest.mark.parametrize(
    ("name", "content"),
    [("a.txt", "\n".join(URLS)), ("a.csv", "\n".join(["URL", *URLS])), ("a.json", json.dumps(URLS))],
)
def test_a_list_may_have_urls_only(tmp_path, name, content):
    put(tmp_path, {name: content})
    assert [(link.url, link.caption) for link in links(tmp_path)] == [(url, None) for url in URLS]


def test_commas_in_a_plain_list_belong_to_its_urls(tmp_path):
    urls = ["http://a.example/it/u=17,50&fm=15", "http://a.example/0.jpg?crop=26,19,x0", URLS[1]]
    put(tmp_path, {"a.txt": "\n".join(urls)})
    assert [link.url for link in links(tmp_path)] == urls


def test_guesses_are_noted_and_other_files_are_ignored(tmp_path):
    table = LISTS["cc3m.tsv"]
    others = {"stats.json": '{"count": 3}', "README.txt": f"From\n{URLS[0]}\nwith\nthanks", "a.tsv.gz": b""}
    put(tmp_path, {"a.tsv": table, "b.tsv": table, **others})
    source = UrlListSource(uri=str(tmp_path))
    assert listing_of(source).notes == [
        "a.tsv and 1 more: URLs in column '2', captions in column '1', separated by tabs, no header"
    ]
    assert set(ignored(source)) == set(others)


def test_an_ambiguous_column_is_an_error_that_a_setting_resolves(tmp_path):
    put(tmp_path, {"a.csv": f"small,large,en,de\n{URLS[0]},{URLS[2]},a red kite,ein roter Drachen\n"})
    with pytest.raises(UserError, match=r"the URLs: small, large\. Choose one with url_column"):
        links(tmp_path)
    with pytest.raises(UserError, match=r"the captions: en, de\. Choose one with caption_column"):
        links(tmp_path, url_column="large")
    with pytest.raises(UserError, match=r"no column 'fr'.*columns: small, large, en, de"):
        links(tmp_path, url_column="large", caption_column="fr")
    (link,) = links(tmp_path, url_column="large", caption_column="DE")
    assert (link.url, link.caption, json.loads(link.metadata)["en"]) == (
        URLS[2],
        "ein roter Drachen",
        "a red kite",
    )
    assert links(tmp_path, url_column="large", caption_column="")[0].caption is None


def test_every_bad_row_is_a_link_with_a_reason(tmp_path):
    good = f"{URLS[0]},a red kite\n"
    table = f"url,caption\n{good},no link\n{URLS[0]},a kite, red\n{good}"
    put(
        tmp_path,
        {"a.csv": table, "b.jsonl": lines([{"url": URLS[0]}]) + "{\n" + "[" * 5000, "c.parquet": "x"},
    )
    reasons = [None, "no_url", "not_csv", None, None, "not_json", "not_json", "not_parquet"]
    assert [link.reason for link in links(tmp_path)] == reasons


@pytest.mark.integration
@pytest.mark.parametrize("name", ["a.tsv.gz", "a.jsonl.gz"])
def test_a_list_that_is_cut_off_gives_as_many_links_as_were_listed(tmp_path, name):
    urls = [f"http://a.example/{number**3}.jpg" for number in range(8000)]
    data = gzip.compress(
        (lines({"url": url} for url in urls) if "json" in name else "\n".join(urls)).encode()
    )
    put(tmp_path, {name: data[: len(data) * 3 // 4]})
    source = UrlListSource(uri=str(tmp_path), shard_records=1100)
    *read, last = read_all(read_links, source)
    assert [link.url for link in read] == urls[: sum(shard.records for shard in listing_of(source)) - 1]
    assert last.reason == "damaged"


@pytest.mark.parametrize("kind", [ReLaionSource, CoyoSource])
def test_published_kinds_read_the_columns_of_laion_400m(tmp_path, kind):
    put(tmp_path, {"a.parquet": LISTS["laion.parquet"], "b.tsv": LISTS["cc3m.tsv"]})
    source = kind(uri=str(tmp_path))
    assert [(link.url, link.caption) for link in read_all(read_links, source)] == PAIRS
    assert ignored(source) == {"b.tsv": "not Parquet; `kind: urls` reads it"}
