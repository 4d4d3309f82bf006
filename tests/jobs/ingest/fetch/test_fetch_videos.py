"""Fetch videos with yt-dlp, from a server on loopback."""

import hashlib
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pyarrow as pa
import pytest
from yt_dlp.extractor.generic import GenericIE
from yt_dlp.utils import ExtractorError

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.curate.originals import ShardRows
from nextscale.jobs.curate.video import track
from nextscale.jobs.curate.video.interleave import Interleaver
from nextscale.jobs.curate.video.originals import read_again
from nextscale.jobs.curate.video.settings import DisFlow, InterleaveSettings, TrackSettings
from nextscale.jobs.curate.video.track import Tracker
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.fetch.videos import fetch_video, list_unchecked_prefixes
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.read import read_videos
from nextscale.jobs.ingest.sources.settings import KoalaSource
from nextscale.jobs.ingest.sources.shards import publish_shards

VIDEO = b"\0\0\0\x18ftypmp42" + bytes(500)


class Site(BaseHTTPRequestHandler):
    """Serves `/<status>/...`; `asked` has the paths. `robots` is a robots.txt, or the status of that file."""

    asked: list[str]
    robots: bytes | int

    def do_GET(self) -> None:
        self.asked.append(self.path)
        is_robots = self.path == "/robots.txt"
        status = self.robots if is_robots else int(self.path.split("/")[1])
        if isinstance(status, bytes):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(status)
            return
        if status != 200:
            self.send_error(status)
            return
        data = VIDEO + bytes(100_000 if "large" in self.path else 0)
        self.send_response(200)
        self.send_header("Content-Type", "video/mp4")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def site() -> Iterator[str]:
    Site.asked, Site.robots = [], 404
    with ThreadingHTTPServer(("127.0.0.1", 0), Site) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.integration
def test_a_video_is_fetched_once(site: str, tmp_path: Path) -> None:
    clips = [
        VideoRecord(name, url=f"{site}/200/a.mp4", start=start) for name, start in (("a", 0.0), ("b", 5.0))
    ]
    first, second = (fetch_video(clip, tmp_path / "cache", 1000) for clip in clips)
    assert (first.source, second.start, first.reason) == ("a", 5.0, None)
    assert first.video == second.video
    assert Path(str(first.video)).read_bytes() == VIDEO
    asked = len(Site.asked)
    fetch_video(clips[0], tmp_path / "cache", 1000)
    assert len(Site.asked) == asked


@pytest.mark.integration
@pytest.mark.parametrize(
    ("robots", "respects", "reason"),
    [
        (b"User-agent: *\nDisallow: /200/a", True, "robots"),
        (b"User-agent: *\nDisallow: /200/a", False, None),
        (b"User-agent: *\nDisallow: /200/b", True, None),
        (503, True, "not_fetched"),
    ],
)
def test_a_video_that_robots_txt_forbids_is_not_requested(
    site: str, tmp_path: Path, robots: bytes | int, respects: bool, reason: str | None
) -> None:
    Site.robots = robots
    source = KoalaSource(uri=str(tmp_path), address=f"{site}/200/{{id}}.mp4", respect_robots=respects)
    record = VideoRecord("a", url=f"{site}/200/a.mp4")
    assert fetch_video(record, tmp_path, 1000, unchecked=list_unchecked_prefixes(source)).reason == reason
    assert ("/200/a.mp4" in Site.asked, "/robots.txt" in Site.asked) == (reason is None, respects)


@pytest.mark.integration
def test_a_damaged_download_is_repeated(site: str, tmp_path: Path) -> None:
    record = VideoRecord("a", url=f"{site}/200/a.mp4")
    path = Path(str(fetch_video(record, tmp_path, 1000).video))
    path.write_bytes(VIDEO[:-1] + b"\1")
    assert fetch_video(record, tmp_path, 1000, downloads=False).reason == "unavailable"
    assert fetch_video(record, tmp_path, 1000).video == str(path)
    assert path.read_bytes() == VIDEO


@pytest.mark.integration
def test_a_site_is_asked_once_about_all_clips_of_a_video(site: str, tmp_path: Path) -> None:
    clips = [
        VideoRecord(name, url=f"{site}/404/a.mp4", start=start) for name, start in (("a", 0.0), ("b", 5.0))
    ]
    first = fetch_video(clips[0], tmp_path, 1000)
    asked = len(Site.asked)
    second = fetch_video(clips[1], tmp_path, 1000)
    assert (second.source, second.reason, second.detail) == ("b", "unavailable", first.detail)
    assert len(Site.asked) == asked


@pytest.mark.integration
def test_a_full_disk_is_not_the_fault_of_the_video(site: str, full_disk: Path) -> None:
    (full_disk / "others").write_bytes(bytes((1 << 20) - 8192))
    with pytest.raises(UserError, match="the disk is full"):
        fetch_video(VideoRecord("a", url=f"{site}/200/large.mp4"), full_disk, 1 << 20)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("path", "limit", "reason"),
    [
        ("404/a.mp4", 1000, "unavailable"),
        ("503/a.mp4", 1000, "not_fetched"),
        ("429/a.mp4", 1000, "not_fetched"),
        ("200/a.mp4", 100, "too_many_bytes"),
    ],
)
def test_a_video_that_cannot_be_fetched_has_a_reason(
    site: str, tmp_path: Path, path: str, limit: int, reason: str
) -> None:
    record = fetch_video(VideoRecord("a", url=f"{site}/{path}"), tmp_path, limit)
    assert (record.reason, record.video) == (reason, None)
    assert record.detail
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ("Sign in to confirm you\N{RIGHT SINGLE QUOTATION MARK}re not a bot", "not_fetched"),
        ("The current session has been rate-limited by YouTube for up to an hour", "not_fetched"),
        ("YouTube is requiring a captcha challenge before playback", "not_fetched"),
        ("This content isn't available, try again later", "not_fetched"),
        ("Sign in to confirm your age", "unavailable"),
        ("Video unavailable", "unavailable"),
    ],
)
def test_a_site_that_refuses_to_answer_now_says_nothing_about_the_video(
    answer: str, reason: str, site: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise ExtractorError(answer, expected=True)

    monkeypatch.setattr(GenericIE, "_real_extract", refuse)
    record = fetch_video(VideoRecord("a", url=f"{site}/200/a.mp4"), tmp_path, 1000)
    assert record.reason == reason
    assert answer in str(record.detail)


def test_without_yt_dlp_it_says_what_to_install(
    site: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "yt_dlp", None)
    with pytest.raises(UserError, match=r"pip install 'nextscale\[videos\]'"):
        fetch_video(VideoRecord("a", url=f"{site}/200/a.mp4"), tmp_path, 1000)


def listed(folder: Path, address: str) -> tuple[KoalaSource, ShardRows]:
    """A list with one clip, and the row of a stage that has seen its video."""
    folder.mkdir()
    (folder / "list.csv").write_text('videoID,url,timestamp,caption\na_0,,"[0, 2]",\n')
    source = KoalaSource(uri=str(folder), address=f"{address}/{{id}}.mp4")
    (shard,) = list_shards("video", source)
    ((place, _),) = ((record.source, record) for record in read_videos(source, shard, 1))
    row = {
        "sample_id": 1,
        "source": f"{place}#t=0.000-2.000",
        "status": "kept",
        "reason": None,
        "detail": None,
    }
    row |= {"shard": shard.name, "bytes": len(VIDEO), "sha256": hashlib.sha256(VIDEO).hexdigest()}
    return source, ShardRows(shard, (row,))


@pytest.mark.integration
def test_later_stages_fetch_a_video_again(site: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They may run on another machine, or much later."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def reason(folder: str, address: str) -> str | None:
        source, part = listed(tmp_path / folder, f"{site}/{address}")
        ((row, clip),) = read_again(part, source, 1_000_000)
        assert row is part.rows[0]
        assert (clip.video is None) == (clip.reason is not None)
        return clip.reason

    assert reason("there", "200") is None
    assert reason("gone", "404") == "unavailable"
    assert reason("another version", "200/large") == "unavailable"
    with pytest.raises(UserError, match="this video cannot be fetched now"):
        reason("busy", "503")


@pytest.mark.integration
def test_a_fetched_video_that_is_gone_costs_only_its_clips(
    site: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    source, part = listed(tmp_path / "in", f"{site}/404")
    filtered, tracked = (Output(str(tmp_path / name)) for name in ("filtered", "tracked"))
    files = (filtered.publish_table(CATALOGUE, pa.Table.from_pylist(list(part.rows))),)
    publish_shards(filtered, [part.shard])
    empty = Manifest(asset="video/filtered", partition=None, fingerprint="", files=files, counts=Counts())
    filtered.commit(empty)
    settings = TrackSettings(source=source, max_bytes=1000, flow=DisFlow())
    unit = Unit(part.shard.name, part)
    tracked.finish_unit(Tracker(tracked, settings)(unit))
    spec = JobSpec[TrackSettings](
        asset="video/tracked",
        fingerprint="",
        inputs={"video/filtered": [filtered.uri]},
        output=tracked.uri,
        settings=settings,
    )
    assert track.run(spec, SilentReporter()).counts.rejected == {"unavailable": 1}

    unit = Unit(part.shard.name, ShardRows(part.shard, ({**part.rows[0], "frames": [0.0, 1.0]},)))
    write = Interleaver(
        Output(str(tmp_path / "out")),
        InterleaveSettings(source=source, max_bytes=1000, vlm=SourceText()),
        None,
    )
    assert write(unit).counts.rejected == {"unavailable": 1}
