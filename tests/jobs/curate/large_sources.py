"""Split a source's large files in this process, where a test's smaller sizes of pieces apply."""

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import importing
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards


def import_here(monkeypatch):
    monkeypatch.setattr(importing, "run_units", lambda _output, units, work, *_, **__: list(map(work, units)))


def list_in_home(home, family, source):
    """Store a source's listing in a home, whose shards have record tables, and return its folder."""
    folder = f"{home}/raw/{family}/{family}-0000/{0:016x}"
    publish_shards(Output(folder), list_shards(family, source))
    return folder


def make_spec(source, listing):
    return JobSpec(asset="scored", fingerprint="f", output=f"{listing}-scored", settings=source)


def split(source, listing, max_bytes):
    spec = make_spec(source, listing)
    return importing.split_large_files(spec, SilentReporter(), source, read_shards(listing), max_bytes)
