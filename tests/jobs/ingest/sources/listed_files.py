"""Write the files of a source, and read all of it."""

import json

from nextscale.infra.files.storage import list_files
from nextscale.jobs.ingest.sources.discover import list_shards
from nextscale.jobs.ingest.sources.read import reader_of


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
