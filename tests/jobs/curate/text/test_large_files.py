"""A large file of texts is split into work units, which changes neither its records nor the kept texts."""

from __future__ import annotations

import codecs
import csv
import gzip
import io
import json
import lzma
import os
import random
import shutil
from collections.abc import Callable
from compression import zstd
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from curate.large_sources import import_here, list_in_home, make_spec, split
from support import iter_documents
from text_curation import Curation

from nextscale.infra.files import storage
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import record_table
from nextscale.jobs.ingest.sources.file_keys import FileKeys
from nextscale.jobs.ingest.sources.importing import hash_job
from nextscale.jobs.ingest.sources.listings.uncounted_records import lost_records
from nextscale.jobs.ingest.sources.read import import_drafts, read_texts
from nextscale.jobs.ingest.sources.settings import MegaMathSource, MessagesSource, Source, TextJsonlSource
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.sample_data.scenes.texts import write_text

MAX_BYTES = 2000
TEXTS = [write_text(0, number).text for number in range(100)]
CHATS = [[{"role": "user", "content": "Why?"}, {"role": "assistant", "content": text}] for text in TEXTS]


def write_untidy_lines(rows: list[dict[str, object]]) -> bytes:
    """Return JSON Lines with a BOM, all line ends, blank, broken and overlong lines, and no last line end."""
    rng = random.Random(0)
    lines = [json.dumps(row, ensure_ascii=False).encode() for row in rows]
    lines += [b"", b"  ", b"{broken", b'"\xff"'] * 8 + [b" " * (6 * MAX_BYTES + n) for n in range(4)]
    rng.shuffle(lines)
    ends = rng.choices([b"\n", b"\r\n", b"\r", b"\r\r\n"], k=len(lines))
    return (
        codecs.BOM_UTF8
        + b"".join(map(bytes.__add__, lines, ends, strict=True))
        + json.dumps(rows[0]).encode()
    )


def write_parquet(columns: dict[str, object], group_rows: int = 7) -> bytes:
    pq.write_table(pa.table(columns), buffer := io.BytesIO(), row_group_size=group_rows, compression="none")
    return buffer.getvalue()


def write_arrow(columns: dict[str, object]) -> bytes:
    table = pa.table(columns)
    with pa.ipc.new_stream(buffer := io.BytesIO(), table.schema) as writer:
        writer.write_table(table, 7)
    return buffer.getvalue()


def write_csv() -> bytes:
    rows = ([json.dumps(chat, indent=1), n] for n, chat in enumerate(CHATS))
    csv.writer(buffer := io.StringIO()).writerows([["messages", "id"], *rows])
    return buffer.getvalue().encode("utf-8-sig")


LINES = write_untidy_lines([{"text": f"{text} é"} for text in TEXTS])
ARRAY = json.dumps([{"text": text} for text in TEXTS], indent=1).encode()
FILES: dict[str, tuple[Callable[..., Source], bytes]] = {
    "lines.jsonl": (TextJsonlSource, LINES),
    "array.json": (TextJsonlSource, ARRAY),
    "maths.parquet": (MegaMathSource, write_parquet({"text": TEXTS})),
    "chats.jsonl": (MessagesSource, write_untidy_lines([{"messages": chat} for chat in CHATS])),
    "chats.parquet": (MessagesSource, write_parquet({"messages": CHATS})),
    "chats.csv": (MessagesSource, write_csv()),
    "packed.jsonl.gz": (TextJsonlSource, gzip.compress(LINES, 0)),
    "packed.jsonl.zst": (TextJsonlSource, zstd.compress(LINES)),
    "chats.csv.gz": (MessagesSource, gzip.compress(write_csv(), 0)),
    "wide.jsonl": (TextJsonlSource, ARRAY.decode().encode("utf-16")),
    "one-group.parquet": (MegaMathSource, write_parquet({"text": TEXTS}, 1000)),
    "chats.arrow": (MessagesSource, write_arrow({"messages": CHATS})),
    "cut.arrow": (MessagesSource, write_arrow({"messages": CHATS})[:-999]),
    "slow.jsonl.xz": (TextJsonlSource, lzma.compress(LINES)),
    "cut.jsonl.gz": (TextJsonlSource, gzip.compress(LINES, 0)[:-99]),
    "cut.csv.gz": (MessagesSource, gzip.compress(write_csv(), 0)[:-99]),
    "cut-array.json": (TextJsonlSource, ARRAY[:-99]),
}


def write_source(folder: Path, name: str) -> Source:
    kind, data = FILES[name]
    (folder / "source").mkdir()
    (folder / "source" / name).write_bytes(data)
    return kind(uri=str(folder / "source"))


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    import_here(monkeypatch)
    monkeypatch.setattr(record_table, "PIECE_BYTES", 700)


@pytest.mark.parametrize("name", FILES)
def test_the_pieces_have_the_records_of_the_whole_file(name: str, tmp_path: Path) -> None:
    source = write_source(tmp_path, name)
    whole = list(read_texts(source, *list_shards("text", source), MAX_BYTES))
    pieces = split(source, list_in_home(tmp_path / "home", "text", source), MAX_BYTES)
    found = [list(read_texts(source, piece, MAX_BYTES)) for piece in pieces]
    assert [record for some in found for record in some] == whole
    assert len(pieces) > 4
    assert [piece.records for piece in pieces] == list(map(len, found))
    shutil.rmtree(tmp_path / "home/cache")
    assert [list(read_texts(source, piece, MAX_BYTES)) for piece in pieces[-3:]] == found[-3:]


@pytest.mark.parametrize("name", ["packed.jsonl.gz", "one-group.parquet"])
def test_the_pieces_of_an_unchanged_file_are_found_without_opening_it(name, tmp_path, monkeypatch):
    listing = list_in_home(tmp_path / "home", "text", source := write_source(tmp_path, name))
    opened, open_input = [], storage.open_input
    monkeypatch.setattr(storage, "open_input", lambda uri: opened.append(uri) or open_input(uri))

    def split_again():
        opened.clear()
        return split(source, listing, MAX_BYTES), any(uri.startswith(source.uri) for uri in opened)

    pieces, _ = split_again()
    assert len(pieces) > 4
    assert split_again() == (pieces, False)
    (index,) = (tmp_path / "home").glob("cache/records-1/*/index.json")
    whole = index.read_bytes()
    for damaged in (whole[:-9], b"{}", whole.replace(b'"rows":', b'"rows":1', 1)):
        index.write_bytes(damaged)
        assert split_again() == (pieces, True)
    # The same size and modification time must not hide new content.
    before = (file := tmp_path / "source" / name).stat()
    file.write_bytes(file.read_bytes())
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert split_again() == (pieces, True)


def test_a_small_file_stays_whole_when_its_job_resumes(tmp_path: Path) -> None:
    (tmp_path / "source").mkdir()
    (tmp_path / "source/a.jsonl.gz").write_bytes(gzip.compress(b'{"text": "a kite"}\n' * 999))
    listing = list_in_home(tmp_path / "home", "text", source := TextJsonlSource(uri=str(tmp_path / "source")))
    (shard,) = split(source, listing, MAX_BYTES)
    key = FileKeys(source, shard, hash_job(make_spec(source, listing))).hash_shard()
    assert len(list(import_drafts(source, shard, MAX_BYTES, key))) == 999
    assert len(list(tmp_path.glob("home/cache/records-1/*/*.parquet"))) > 4
    assert split(source, listing, MAX_BYTES) == [shard]


def test_a_file_that_changed_after_its_listing_stays_whole(tmp_path: Path) -> None:
    listing = list_in_home(tmp_path / "home", "text", source := write_source(tmp_path, "lines.jsonl"))
    (tmp_path / "source/lines.jsonl").write_bytes(LINES[:-5])
    assert split(source, listing, MAX_BYTES) == read_shards(listing)


@pytest.mark.usefixtures("ray_session")
def test_curation_keeps_the_same_texts_and_resumes_with_the_same_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = write_source(tmp_path, "lines.jsonl")
    whole = str(Curation(tmp_path / "whole", source).run())
    monkeypatch.setattr(record_table, "PIECE_BYTES", 6000)
    curation = Curation(tmp_path / "split", source)
    curation.raw["text-0000"] = list_in_home(tmp_path / "split", "text", source)
    parts = str(curation.run())
    before, after = read_catalogue(whole), read_catalogue(parts)
    assert len(set(after["shard"].to_pylist())) > 4
    assert {"exact_duplicate", "not_json"} <= set(after["reason"].to_pylist())
    assert after.drop_columns("shard").equals(before.drop_columns("shard"))
    one, other = ({d.sample_id: d for d, _ in iter_documents(folder)} for folder in (whole, parts))
    assert one == other
    listed = list_shards("text", source)
    assert not list(lost_records(source, listed, after))
    assert list(lost_records(source, listed, after.slice(0, 0)))

    # This leaves what a kill leaves: some receipts, and no manifest.
    scored = tmp_path / "split/scored-text-0000"
    finished = {path: path.read_bytes() for path in scored.rglob("*.parquet")}
    for path in [scored / "manifest.parquet", *scored.glob("*/*-r000001.*"), *scored.glob("*/*-r000003.*")]:
        path.unlink()
    curation.run(workers=1)
    assert {path: path.read_bytes() for path in scored.rglob("*.parquet")} == finished
