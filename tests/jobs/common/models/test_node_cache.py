"""Models in a store are downloaded once for a node, verified at every use, and removed when room is short."""

from __future__ import annotations

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.forked_workers import warm_python

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.system import alive
from nextscale.jobs.common.models import node_cache
from nextscale.jobs.common.models.output_folders import model_folder

pytestmark = pytest.mark.integration

SIZE = 3000


def publish(root, seed, size=SIZE):
    """An output with a model of two shards, and their contents."""
    output = Output(f"{root}/{seed}")
    files = {"config.json": b"{}"} | {f"{n}.safetensors": bytes([seed, n, 7]) * (size // 6) for n in (1, 2)}
    entries = tuple(output.publish(f"data/{name}", data) for name, data in files.items())
    output.commit(Manifest(asset="a", partition=None, fingerprint="f", files=entries, counts=Counts()))
    return output.uri, files


def read(output):
    with model_folder(output) as folder:
        return {path.name: path.read_bytes() for path in folder.iterdir()}


def place(output):
    with model_folder(output) as folder:
        return folder


@pytest.fixture
def downloads(s3_root, monkeypatch):
    """The names of the files that are downloaded."""
    names, read_range = [], storage.read_range

    def counted(uri, start, length):
        names.extend([uri.rpartition("/")[2]] * (start == 0))
        return read_range(uri, start, length)

    monkeypatch.setattr(storage, "read_range", counted)
    monkeypatch.setattr(alive, "TURN_SECONDS", 0.01)
    return names


def test_concurrent_loads_share_one_download_and_only_damage_is_repaired(s3_root, downloads, monkeypatch):
    monkeypatch.setattr(node_cache, "_BLOCK_BYTES", 400)
    monkeypatch.setattr(node_cache, "_READERS", 3)
    output, files = publish(s3_root, 0)
    with ThreadPoolExecutor(4) as pool:  # locks belong to open files, so threads compete as processes do
        assert list(pool.map(read, [output] * 4)) == [files] * 4
    assert sorted(downloads) == sorted(files)
    (place(output) / "2.safetensors").write_bytes(bytes(SIZE // 2))  # of the right size
    assert read(output) == files
    assert downloads[len(files) :] == ["2.safetensors"]


@pytest.mark.parametrize("content", [None, b"short", bytes(SIZE // 2)], ids=["missing", "short", "zeros"])
def test_damage_in_the_store_is_named_and_not_kept(s3_root, content):
    output, _ = publish(s3_root, 0)
    uri = f"{output}/data/2.safetensors"
    storage.remove(uri) if content is None else storage.publish_bytes(uri, content)
    with pytest.raises(UserError, match=r"data/2.safetensors missing or damaged"):
        read(output)
    assert not list(Path(os.environ["NEXTSCALE_MODEL_CACHE"]).glob("*/2.safetensors"))


def test_the_model_unused_longest_makes_room_unless_it_is_being_read(s3_root, monkeypatch):
    monkeypatch.setenv("NEXTSCALE_MODEL_CACHE_GB", str(2.5 * SIZE / 1e9))
    (foreign := Path(os.environ["NEXTSCALE_MODEL_CACHE"], "notes")).mkdir()
    a, b, c = (publish(s3_root, seed)[0] for seed in range(3))
    folders = [place(a), place(b), place(a), place(c)]
    assert [folder.exists() for folder in folders] == [True, False, True, True]
    monkeypatch.setenv("NEXTSCALE_MODEL_CACHE_GB", "0")
    with model_folder(a):
        place(b)
    assert [folder.exists() for folder in (*folders, foreign)] == [True, True, True, False, True]
    monkeypatch.setenv("NEXTSCALE_MODEL_CACHE_GB", "much")
    with pytest.raises(UserError, match="NEXTSCALE_MODEL_CACHE_GB: cannot be 'much'"):
        read(a)


def test_a_full_disk_gives_way_to_a_temporary_copy_or_to_one_line(s3_root, full_disk, monkeypatch, caplog):
    monkeypatch.setenv("NEXTSCALE_MODEL_CACHE", str(full_disk))
    first, second = (place(publish(s3_root, seed, 600_000)[0]) for seed in (0, 1))
    assert (first.exists(), second.exists()) == (False, True)
    output, files = publish(s3_root, 2, 1_200_000)
    assert read(output) == files
    assert "No space left on device, so every process downloads" in caplog.text
    assert not list(full_disk.glob("*/*.safetensors"))
    monkeypatch.setattr("tempfile.tempdir", str(full_disk))
    with pytest.raises(UserError, match=r"0.1 GB of free space in NEXTSCALE_MODEL_CACHE"):
        read(output)


KILLED = """
import os, sys
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.models.node_cache import cached_copy

def die(): os.kill(os.getpid(), 9)
read_range = storage.read_range
storage.read_range = lambda uri, *a, **k: die() if uri.endswith(sys.argv[2]) else read_range(uri, *a, **k)
with cached_copy(sys.argv[1], read_manifest(sys.argv[1]).files):
    die()
"""


@pytest.mark.chaos
def test_a_killed_process_blocks_nothing_and_its_whole_files_are_kept(s3_root, downloads, monkeypatch):
    (output, files), (other, _) = publish(s3_root, 0), publish(s3_root, 1)

    def kill(at):
        done = subprocess.run([warm_python(), "-c", KILLED, output, at], check=False)
        assert done.returncode == -signal.SIGKILL

    kill(at="2.safetensors")
    assert (read(output), downloads) == (files, ["2.safetensors"])
    folder = place(output)
    kill(at="while reading")
    monkeypatch.setenv("NEXTSCALE_MODEL_CACHE_GB", "0")
    place(other)
    assert not folder.exists()
