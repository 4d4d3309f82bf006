"""No damage to a tar or a zip file loses members in silence, whatever the release of Python."""

import gzip
import io
import shutil
import subprocess
import tarfile
from functools import partial

import pytest
from tests.jobs.ingest.sources.listed_files import put
from tests.jobs.ingest.sources.split_layouts import image, parse_source, read_all, zipped

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.common.formats.curated_tars import iter_documents, iter_unit, tar_bytes
from nextscale.jobs.ingest.sources.layouts.tars import iter_headers, open_tar
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting

FORMATS = {"ustar": tarfile.USTAR_FORMAT, "gnu": tarfile.GNU_FORMAT, "pax": tarfile.PAX_FORMAT}
READINGS = {
    "seeking": ("r:", bytes),
    "stream": ("r|", bytes),
    "gzip": ("r|", partial(gzip.compress, compresslevel=1)),
}


def build_tar(form="gnu"):
    """Return a tar of six images with long names, its files, and their headers."""
    files = {f"{'d' * 120}/{n}.png": image(n).ljust(1300, b"x") for n in range(6)}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=FORMATS[form]) as tar:
        for name, data in files.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            tar.addfile(header, io.BytesIO(data))
    with tarfile.open(fileobj=io.BytesIO(buffer.getvalue())) as tar:
        return buffer.getvalue(), list(files.items()), tar.getmembers()


def read_tar(data, reading):
    """Return the files that can be read, and the error that ended the reading, if any."""
    (mode, pack), files = READINGS[reading], []
    try:
        with open_tar(io.BytesIO(pack(data)), mode) as tar:
            for header in iter_headers(tar):
                if header.isreg():
                    files.append((header.name, tar.extractfile(header).read()))
    except tarfile.TarError as error:
        return files, str(error)
    return files, None


def flip(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def erase(data, start, end):
    return data[:start] + bytes(end - start) + data[end:]


@pytest.mark.parametrize("reading", READINGS)
@pytest.mark.parametrize("form", FORMATS)
class TestEveryFormat:
    def test_whole_tars_are_read_without_an_error(self, form, reading):
        data, files, headers = build_tar(form)
        bare, empty = data[: headers[-1].offset_data + 1536], bytes(10240)
        for ending in (512, 1024, 1 << 16):
            assert read_tar(bare + bytes(ending), reading) == (files, None)
        for first in (data, bare + bytes(1024), bare.ljust(1 << 15, b"\0"), empty + data, data + empty):
            assert read_tar(first + data, reading) == (files * 2, None)
        assert read_tar(empty, reading) == ([], None)

    def test_every_cut_is_reported_after_the_whole_members(self, form, reading):
        data, files, headers = build_tar(form)
        for cut in range(0, headers[-1].offset_data + 1537, 256):
            found, error = read_tar(data[:cut], reading)
            assert error, cut
            assert found == files[: sum(one.offset_data + one.size <= cut for one in headers)], cut
            assert read_tar(data + data[:cut], reading)[1] or not cut

    def test_every_damaged_header_is_reported(self, form, reading):
        data, files, headers = build_tar(form)
        for number, header in enumerate(headers):
            for start in {header.offset, header.offset_data - 512}:
                damaged = [flip(data, start + at) for at in (0, 130, 150, 156)]
                for one in (*damaged, erase(data, start, start + 512)):
                    found, error = read_tar(one, reading)
                    assert error
                    assert found == files[:number]

    def test_zeros_in_place_of_a_member_are_reported_after_the_others(self, form, reading):
        data, files, headers = build_tar(form)
        found, error = read_tar(erase(data, headers[1].offset, headers[2].offset), reading)
        assert found == [files[0], *files[2:]]
        assert f"from byte {headers[1].offset}" in error

    def test_a_download_that_left_reserved_space_is_reported(self, form, reading):
        data, files, headers = build_tar(form)
        found, error = read_tar(erase(data, headers[1].offset_data + 600, len(data)), reading)
        assert found[0] == files[0]
        assert "zeros in place of members" in error


@pytest.mark.parametrize("reading", READINGS)
def test_damaged_attributes_are_reported(reading):
    data, files, headers = build_tar("pax")
    for at in (0, 2, 3, 8):
        assert read_tar(flip(data, headers[2].offset + 512 + at), reading) == (
            files[:2],
            "invalid extended header",
        )
    extension = data[: headers[0].offset_data - 512]
    assert read_tar(extension * 2000 + data, reading) == ([], "too many extended headers")
    sparse = tarfile.TarInfo("a")
    sparse.pax_headers = {"GNU.sparse.size": "1", "GNU.sparse.offset": "x", "GNU.sparse.numbytes": "1"}
    found, error = read_tar(data + sparse.tobuf() + data, reading)
    assert error or len(found) == 13


@pytest.mark.parametrize("reading", READINGS)
@pytest.mark.parametrize(
    "options",
    ["-H gnu -S", "-H v7", "-H pax -S", "-H pax -S --sparse-version=0.0", "-H pax -b 1", "-H oldgnu -b 128"],
)
def test_what_gnu_tar_writes_is_read(tmp_path, options, reading):
    if not shutil.which("tar") or b"GNU" not in subprocess.check_output(["tar", "--version"]):
        pytest.skip("needs GNU tar")
    put(tmp_path, {"d/a": b"A" * 512, "d/empty": b"", "d/z": b"Z"})
    (tmp_path / "d/link").symlink_to("a")
    with (tmp_path / "d/sparse").open("wb") as file:
        for number in range(30):
            file.seek(number << 14)
            file.write(b"S")
    data = subprocess.check_output(["tar", "-c", "--sort=name", *options.split(), "d"], cwd=tmp_path)
    files = [(f"d/{name}", (tmp_path / "d" / name).read_bytes()) for name in ("a", "empty", "sparse", "z")]
    assert read_tar(data * 2, reading) == (files * 2, None)


@pytest.mark.parametrize("damage", [lambda data, at: data[:at], lambda data, at: flip(data, at + 150)])
def test_a_source_has_a_rejected_record_for_the_damage(tmp_path, damage):
    data, _, headers = build_tar()
    put(tmp_path, {"part.tar": damage(data, headers[3].offset)})
    records = read_all("t2i", tmp_path, kind="webdataset")
    assert [one.reason for one in records] == [None, None, None, "truncated_tar"]
    assert records[-1].source.endswith("damaged")
    assert f"at byte {headers[3].offset}" in records[-1].detail


@pytest.mark.parametrize("read", [iter_unit, iter_documents])
def test_a_damaged_tar_of_curated_documents_raises(tmp_path, read):
    segments = (TextSegment(text="a"),)
    data = tar_bytes((Document(sample_id=n, family="text", segments=segments), {}) for n in range(3))
    put(tmp_path, {"whole.tar": data, "cut.tar": data[:1024], "flipped.tar": flip(data, 1024 + 150)})
    assert len(list(read(str(tmp_path), "whole.tar"))) == 3
    for name in ("cut.tar", "flipped.tar"):
        with pytest.raises(tarfile.ReadError):
            list(read(str(tmp_path), name))


def test_members_that_a_zip_directory_lacks_cause_a_warning(tmp_path):
    whole = zipped({f"{n}.png": image(n) for n in range(3)})
    nested = zipped({"a.png": image(7), "inner.zip": whole, "b.png": image(8)})
    comment_length = whole.index(b"PK\1\2") + 33
    archives = {
        "whole": whole,
        "nested": nested,
        "self-extracting": b"#!/bin/sh\n" + whole,
        "concatenated": zipped({"a.png": image(7)}) + whole,
        "cut after an inner zip": nested[: nested.index(whole) + len(whole) + 10],
        "swallowed entries": flip(whole, comment_length),
    }
    warned = []
    for name, data in archives.items():
        put(tmp_path / name, {"photos.zip": data})
        setting = Setting("t2i", parse_source("t2i", tmp_path / name))
        if "photos.zip is damaged" in (scan(setting, tree_of(setting)).summary.warning or ""):
            warned.append(name)
    assert warned == list(archives)[3:]
