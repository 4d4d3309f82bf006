"""Write the files of a source, and read all of it."""

import json

from nextscale.infra.files import storage
from nextscale.infra.files.storage import list_files
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.read import read_records, reader_of


def put(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)


def strip_to_old_home(home, without=()):
    """Make a home's listings look like an old release's, and empty its raw data's folders `without`."""
    for area in home.glob("raw/*"):
        for path in [
            *area.glob("current/*.readers"),
            *(one for name in without for one in area.glob(f"{name}/*")),
        ]:
            path.unlink()


def lines(rows):
    return "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)


def read_all(read, source, *limits):
    found = [record for shard in list_shards("t2i", source) for record in read(source, shard, *limits)]
    assert len({record.source for record in found}) == len(found)
    return found


def listing_of(source):
    return reader_of(source).list_shards(source, list_files(source.uri))


def ignored(source):
    return {uri.removeprefix(f"{source.uri}/"): why for uri, why in listing_of(source).ignored.items()}


def read(source, shard, max_bytes, wanted):
    """Read a shard as its reader has listed it, with locations in place of the names of its records."""
    root = Root(storage.absolute(source.uri).rstrip("/"))
    for record in read_records(source, shard, max_bytes, wanted and frozenset(map(root.name, wanted))):
        group = getattr(record, "group", None)
        is_folder = group and not isinstance(record, EditRecord)
        places = {"group": root.folder if group == "." else root.place(group)} if is_folder else {}
        yield record.with_fields(source=root.place(record.source), **places)
