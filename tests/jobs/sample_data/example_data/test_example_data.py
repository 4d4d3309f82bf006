"""The example data, downloaded from a real HTTP server on loopback or chosen from local folders."""

import hashlib
import io
import pickle
import re
import shutil
import sys
import threading
from collections import Counter
from dataclasses import replace
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import pytest
from PIL import Image, ImageDraw
from tests.waiting import DEADLINE_SECONDS, child_process, wait_until

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.edit.tasks import task_by_words
from nextscale.jobs.ingest.sources.survey.file_types import FileType
from nextscale.jobs.sample_data.example_data.datasets import PUBLISHED
from nextscale.jobs.sample_data.example_data.edits import Photo, compute_edits
from nextscale.jobs.sample_data.example_data.selection import choose_photos, list_media
from nextscale.jobs.sample_data.example_data.write import write_example_data

GREEN, PETALS = (40, 110, 40), ((230, 200, 20), (220, 30, 40))


def draw_flower(number, petals=None):
    image = Image.new("RGB", (80 + number, 64), GREEN)
    ImageDraw.Draw(image).ellipse((15, 10, 65 + number, 54), petals or PETALS[number % 2])
    return image


@cache
def flower(number):
    draw_flower(number).save(buffer := io.BytesIO(), "JPEG")
    return buffer.getvalue()


FILES = {
    "photos": {f"{('roses', 'tulips')[n % 2]}/{n}.jpg": flower(n) for n in range(12)}
    | {"LICENSE": b"roses/0.jpg CC-BY by Ann"},
    "subjects": {f"{('dog', 'vase')[n % 2]}/{n}.jpg": flower(n) for n in range(4)}
    | {"references_and_licenses.txt": b"dog: Bo"},
    "videos": {"a.mp4": b"a", "b.avi": b"b"},
}
DOG = "/subjects/dog/0.jpg"


class Handler(BaseHTTPRequestHandler):
    """Serves the server's `files`, with redirects below `/moved` and with range requests."""

    def do_GET(self):
        server, wanted = self.server, self.headers.get("Range")
        server.requests.append((self.path, wanted))
        if self.path.startswith("/moved"):
            return self.answer(302, b"", Location=self.path.removeprefix("/moved"))
        if (body := server.files.get(self.path)) is None:
            return self.answer(404, b"")
        etag = f'"{hashlib.sha256(body).hexdigest()}"'
        headers = {"ETag": etag} | ({"Content-Type": "text/html"} if body.startswith(b"<html") else {})
        if wanted and self.headers.get("If-Range") == etag:
            start = int(wanted.removeprefix("bytes=").rstrip("-"))
            headers["Content-Range"] = f"bytes {start}-{len(body) - 1}/{len(body)}"
            return self.answer(206, body[start:], **headers)
        return self.answer(200, body, **headers)

    def answer(self, status, body, **headers):
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, str(value))
        self.end_headers()
        stall = self.server.stalls.pop(self.path, None)
        self.wfile.write(body[: len(body) // 2] if stall else body)
        if stall:
            stall.wait(DEADLINE_SECONDS)

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    """A stand-in for the publishers. Its `datasets` are the published ones, with addresses on loopback."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as http:
        http.files = {f"/{key}/{name}": body for key, files in FILES.items() for name, body in files.items()}
        http.requests, http.stalls = [], {}
        site = f"http://127.0.0.1:{http.server_port}/moved"
        http.datasets = {
            key: replace(
                dataset, files={name: f"{site}/{key}/{name}" for name in FILES[key]}, is_private=True
            )
            for key, dataset in PUBLISHED.items()
        }
        threading.Thread(target=http.serve_forever, args=(0.01,), daemon=True).start()
        yield http
        http.shutdown()


def read_files(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_every_family_is_downloaded_with_its_credits_and_only_once(server, tmp_path):
    result = write_example_data(tmp_path, datasets=server.datasets)
    assert (result.counts, result.failures) == ({"photos": 8, "edits": 4, "subjects": 4, "videos": 2}, {})
    files = read_files(tmp_path)
    assert files["subjects/dog/0.jpg"] == flower(0)
    assert (files["LICENSE-photos.txt"], files["LICENSE-subjects.txt"]) == (
        b"roses/0.jpg CC-BY by Ann",
        b"dog: Bo",
    )
    assert all(dataset.credit in files["CREDITS.md"].decode() for dataset in PUBLISHED.values())
    photos, edited = (set(read_files(tmp_path / name)) for name in ("photos", "edits/control"))
    assert len(photos | edited) == 12
    assert not [path for path in (tmp_path / ".example-data").iterdir() if path.is_dir()]
    server.requests.clear()
    assert write_example_data(tmp_path, datasets=server.datasets) == result
    assert (read_files(tmp_path), server.requests) == (files, [])


@pytest.mark.parametrize(
    ("name", "path", "body", "words"),
    [
        ("photos", "/photos/tulips/7.jpg", None, "HTTP 404"),
        ("subjects", "/subjects/references_and_licenses.txt", None, "HTTP 404"),
        ("videos", "/videos/b.avi", b"<html>Log in</html>", "a web page"),
    ],
    ids=["no photo", "no licence", "web page"],
)
def test_a_failed_download_spares_the_others_and_is_made_up_for(server, tmp_path, name, path, body, words):
    good, server.files[path] = server.files[path], body
    result = write_example_data(tmp_path / "a", datasets=server.datasets)
    assert list(result.failures) == [name]
    assert words in str(result.failures[name])
    assert set(PUBLISHED) - set(result.counts) == {name}
    assert not (tmp_path / "a" / name).exists()
    assert f"## {name}" not in (tmp_path / "a/CREDITS.md").read_text()
    server.files[path] = good
    for folder in "ab":
        assert not write_example_data(tmp_path / folder, datasets=server.datasets).failures
    assert read_files(tmp_path / "a") == read_files(tmp_path / "b")


@pytest.mark.integration
@pytest.mark.parametrize("has_changed", [False, True])
def test_a_killed_download_continues_unless_the_file_has_changed(server, tmp_path, has_changed):
    server.stalls[DOG] = release = threading.Event()
    (tmp_path / "arguments").write_bytes(pickle.dumps((tmp_path / "a", {}, server.datasets)))
    program = (
        "import pickle, sys; from nextscale.jobs.sample_data.example_data.write import write_example_data;"
        "write_example_data(*pickle.load(open(sys.argv[1], 'rb')))"
    )
    half = len(server.files[DOG]) // 2
    with child_process([sys.executable, "-c", program, tmp_path / "arguments"]) as process:
        work = tmp_path / "a/.example-data/subjects"
        wait_until(
            lambda: (
                len(list(work.glob("?" * 16))) == 4
                and [one.stat().st_size for one in work.glob("*.partial")] == [half]
            ),
            "half of the photo",
            process=process,
        )
        with pytest.raises(UserError, match="another process"):
            write_example_data(tmp_path / "a", datasets=server.datasets)
    release.set()
    if has_changed:
        server.files[DOG] = flower(9)
    server.requests.clear()
    assert not write_example_data(tmp_path / "a", datasets=server.datasets).failures
    assert [one for one in server.requests if one[0] in ("/photos/roses/0.jpg", DOG)] == [
        (DOG, f"bytes={half}-")
    ]
    write_example_data(tmp_path / "b", datasets=server.datasets)
    assert read_files(tmp_path / "a") == read_files(tmp_path / "b")


def test_an_interruption_between_two_renames_is_completed(server, tmp_path, monkeypatch):
    rename = Path.rename

    def interrupt(path, target):
        if target.name == "photos":
            raise KeyboardInterrupt
        return rename(path, target)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(Path, "rename", interrupt)
        write_example_data(tmp_path / "a", datasets=server.datasets)
    assert (tmp_path / "a/edits").exists()
    for folder in "ab":
        assert not write_example_data(tmp_path / folder, datasets=server.datasets).failures
    assert read_files(tmp_path / "a") == read_files(tmp_path / "b")


def test_a_public_dataset_is_not_fetched_from_loopback(server, tmp_path):
    datasets = {"videos": replace(server.datasets["videos"], is_private=False)}
    assert "not a public" in str(write_example_data(tmp_path, datasets=datasets).failures["videos"])
    assert not server.requests


@pytest.mark.parametrize(
    ("file", "blocked"),
    [
        ("notes.txt", []),
        ("edits/a.jpg", ["photos"]),
        ("videos", ["videos"]),
        ("LICENSE-subjects.txt", ["subjects"]),
    ],
)
def test_the_users_files_are_never_overwritten(server, tmp_path, file, blocked):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text("mine")
    assert list(write_example_data(tmp_path, datasets=server.datasets).failures) == blocked
    assert (tmp_path / file).read_text() == "mine"


def test_removed_data_is_written_again_but_photos_and_edits_only_together(server, tmp_path):
    write_example_data(tmp_path, datasets=server.datasets)
    files = read_files(tmp_path)
    for name in ("videos", "edits"):
        shutil.rmtree(tmp_path / name)
    (error,) = write_example_data(tmp_path, datasets=server.datasets).failures.values()
    assert error.fix == "To write it again, remove LICENSE-photos.txt, edits, photos"
    shutil.rmtree(tmp_path / "photos")
    (tmp_path / "LICENSE-photos.txt").unlink()
    write_example_data(tmp_path, datasets=server.datasets)
    assert read_files(tmp_path) == files


def test_photos_are_chosen_evenly_and_no_copy_is_left_for_edits(tmp_path):
    for kind, count in {"a": 90, "b": 100, "c": 110, "d": 120, "e": 230}.items():
        (tmp_path / kind).mkdir()
        for number in range(count):
            (tmp_path / kind / f"{number}.jpg").write_text(f"{kind}{number % 115}")
    chosen, others, edits = choose_photos(tmp_path, list_media(tmp_path, FileType.IMAGE, tmp_path / "out"))
    assert (Counter(name[0] for name in chosen), edits) == (dict.fromkeys("abcde", 80), 200)
    contents = [(tmp_path / name).read_text() for name in (*chosen, *others)]
    assert len(contents) == len(set(contents)) == 90 + 100 + 110 + 115 + 115


def test_each_edit_does_what_its_instruction_says():
    checks = {
        "blue": lambda r, g, b: b > 2 * max(r, g),
        "red": lambda r, g, b: r > 2 * max(g, b),
        "yellow": lambda r, g, b: min(r, g) > 2 * b,
        "purple": lambda r, g, b: b > r > 2 * g,
        "black and white": lambda r, g, b: r == g == b,
        "sepia": lambda r, g, b: r > g > b > r / 2,
    }
    edits = list(compute_edits((Photo(f"roses/{n}.jpg", draw_flower(n)) for n in range(40)), 16))
    seen = Counter()
    for edit in edits:
        before, after = (np.asarray(image, int) for image in (edit.before.image, edit.after))
        assert before.shape == after.shape
        (word,) = (word for word in (*checks, "dark", "bright") if word in edit.instruction.lower())
        seen[word] += 1
        if word in checks:
            assert checks[word](*after[32, 40])
            assert not checks[word](*before[32, 40])
        else:
            assert (after.mean() - before.mean()) * (1 if word == "bright" else -1) > 20
        is_local = task_by_words(edit.instruction) == "recolour"
        assert is_local == (tuple(after[0, 0]) == GREEN)
    assert list(seen.values()) == [2] * 8
    assert len({edit.before.name for edit in edits}) == 16


@pytest.mark.parametrize(("kind", "petals"), [("cars", None), ("roses", (250, 250, 250))])
def test_only_coloured_flowers_are_recoloured(kind, petals):
    edits = list(compute_edits((Photo(f"{kind}/{n}.jpg", draw_flower(n, petals)) for n in range(8)), 8))
    assert len(edits) == 8
    assert "recolour" not in {task_by_words(edit.instruction) for edit in edits}


def test_produce_is_recoloured_even_if_it_is_green_and_fills_the_photo():
    (edit,) = compute_edits([Photo("limes/1.jpg", Image.new("RGB", (64, 64), (90, 170, 20)))], 1)
    red, green, blue = edit.after.getpixel((32, 32))
    assert blue > 2 * max(red, green)
    assert {"limes", "blue"} <= set(edit.instruction.rstrip(".").split())


def test_the_published_files_have_safe_distinct_names_and_pinned_addresses():
    for dataset in PUBLISHED.values():
        assert len(set(dataset.files.values())) == len(dataset.files)
        for name, url in dataset.files.items():
            assert re.fullmatch(r"(\w[\w ]*/)?\w[\w.-]*", name)
            assert re.match(r"https://raw\.githubusercontent\.com/[^/]+/[^/]+/[0-9a-f]{40}/", url)
