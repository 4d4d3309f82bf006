"""Every library's way of reporting a full disk or too large a file is recognised, and nothing else is."""

import errno
import pickle
import resource
import shutil
import sqlite3
import tarfile
import traceback
import zipfile
from contextlib import closing, contextmanager
from functools import partial

import av
import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import tokenizers
import torch
from PIL import Image
from safetensors.numpy import save_file

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import (
    DiskFullError,
    explain_full_disk,
    find_full_disk,
    is_disk_full,
    scratch_folder,
)
from nextscale.jobs.common.training.process_group import ALONE, SharedError

NOISE = np.random.default_rng(0).integers(256, size=(256, 256, 3), dtype=np.uint8)
ROOM = 40_000
"""A number of bytes that each writer exceeds."""


def write_video(path):
    with av.open(str(path), "w", format="mp4") as container:
        stream = container.add_stream("mpeg4", rate=1, width=256, height=256)
        for shift in range(6):
            container.mux(stream.encode(av.VideoFrame.from_ndarray(np.roll(NOISE, 999 * shift))))


def write_sqlite(path):
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE noise AS SELECT ? AS data", [NOISE.tobytes()])


def write_torch(path):
    with path.open("wb") as stream:
        torch.save(torch.from_numpy(NOISE), stream)


def write_zip(path):
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("noise", NOISE.tobytes())


def write_tar(path):
    with tarfile.open(path, "w") as archive:
        archive.add(np.__path__[0] + "/lib")


def write_tokenizer(path):
    words = {str(number): number for number in range(9999)}
    tokenizers.Tokenizer(tokenizers.models.WordLevel(words, "0")).save(str(path))


WRITERS = {
    "storage": lambda path: storage.publish_bytes(str(path), NOISE.tobytes()),
    "safetensors": lambda path: save_file({"noise": NOISE}, path),
    "pyarrow": lambda path: pq.write_table(pa.table({"noise": NOISE.ravel()}), path),
    "numpy": lambda path: np.save(path, NOISE),
    "pillow": lambda path: Image.fromarray(NOISE).save(path, "PNG"),
    "duckdb": lambda path: duckdb.connect().sql(f"COPY (SELECT random() FROM range(9999)) TO '{path}'"),
    "copytree": lambda path: shutil.copytree(np.__path__[0] + "/lib", path),
    "av": write_video,
    "sqlite": write_sqlite,
    "torch": write_torch,
    "zip": write_zip,
    "tar": write_tar,
    "tokenizers": write_tokenizer,
}


@contextmanager
def limit_file_size(size):
    """Apply `ulimit -f` to this process within the block."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


@pytest.mark.parametrize("library", WRITERS)
def test_a_full_disk_is_named(full_disk, library):
    (full_disk / "filler").write_bytes(bytes((1 << 20) - ROOM))
    with (
        pytest.raises(DiskFullError, match=r"small.*: the disk is full\. Free space"),
        explain_full_disk(full_disk),
    ):
        WRITERS[library](full_disk / "file")


@pytest.mark.parametrize("library", WRITERS)
def test_too_large_a_file_is_named(tmp_path, library):
    with (
        pytest.raises(DiskFullError, match="too large for"),
        limit_file_size(ROOM),
        explain_full_disk(tmp_path),
    ):
        WRITERS[library](tmp_path / "file")


@pytest.mark.parametrize("library", WRITERS)
def test_another_failure_of_the_same_write_is_left_alone(tmp_path, library):
    (tmp_path / "File too large").touch()
    with pytest.raises(Exception, match=r".") as raised:
        WRITERS[library](tmp_path / "File too large" / "file")
    assert not is_disk_full(raised.value)


def caused_by(error, cause):
    error.__cause__ = cause
    return error


def test_wrapped_and_quoted_errors_count_but_not_the_words_of_a_record_or_a_server():
    quota = OSError(errno.EDQUOT, "Disk quota exceeded")
    assert is_disk_full(caused_by(UserError("the model is damaged"), quota))
    assert is_disk_full(ExceptionGroup("tasks", [ValueError(), quota]))
    assert is_disk_full(RuntimeError("a worker failed\n" + "".join(traceback.format_exception(quota))))
    assert is_disk_full(pickle.loads(pickle.dumps(find_full_disk(quota))))
    assert not is_disk_full(UserError(f"the server answered: {quota}"))
    assert not is_disk_full(ValueError(f"the caption {quota} is too long"))
    assert not is_disk_full(caused_by(cycle := RuntimeError("File too large"), cycle))


def test_a_message_that_describes_the_full_disk_is_kept_and_a_misleading_one_is_not():
    full = OSError(errno.ENOSPC, "No space left on device")
    own = UserError("cannot be downloaded (No space left on device)", "model", "Set HF_HOME")
    assert str(find_full_disk(caused_by(own, full), "/home")) == str(own)
    misleading = caused_by(UserError("the model is damaged"), full)
    assert str(find_full_disk(misleading, "/home")).startswith("/home: the disk is full")


def test_a_scratch_folder_names_tmpdir_even_within_a_job(full_disk, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(full_disk))
    with (
        pytest.raises(DiskFullError, match=r"small: the disk is full\. Free space or set TMPDIR"),
        explain_full_disk("/home"),
        scratch_folder() as folder,
    ):
        save_file({"zeros": np.zeros(1 << 20)}, f"{folder}/file")
    assert not list(full_disk.iterdir())


def test_a_full_disk_of_the_first_training_process_stays_a_full_disk_in_all():
    def fail(error):
        raise error

    for error, is_full in ((DiskFullError("no room"), True), (UserError("the disk is full"), False)):
        with pytest.raises(SharedError) as caught:
            ALONE.on_first(partial(fail, error))
        assert is_disk_full(pickle.loads(pickle.dumps(caught.value))) == is_full
