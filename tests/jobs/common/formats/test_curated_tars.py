import hashlib
import io
import random
import tarfile
from pathlib import Path

import pytest
import webdataset
from PIL import Image
from support import iter_documents

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.jobs.common.formats.curated_tars import (
    Media,
    captioned_units,
    first_picture,
    iter_unit,
    tar_bytes,
)
from nextscale.jobs.common.formats.tar_index import (
    DamagedTarError,
    find_damaged,
    index_files,
    pack_files,
    unpack_files,
)
from nextscale.jobs.common.formats.tar_reader import CuratedTar, StoredImages
from nextscale.jobs.common.media.images import DecodeError
from nextscale.model.images.decoding import MAX_PIXELS


def pair(number: int) -> tuple[Document, Media]:
    data = bytes([number]) * (number + 1)
    member = f"{format_id(number)}.0.png"
    image = ImageSegment(member=member, width=1, height=1, sha256=hashlib.sha256(data).hexdigest())
    segments = (TextSegment(text=f"número {number}"), image)
    document = Document(sample_id=number, family="t2i", segments=segments, metadata={"topic": "x"})
    return document, {member: data}


def publish(folder: Path, parts: dict[str, list[tuple[Document, Media]]]) -> None:
    output = Output(str(folder))
    files = tuple(output.publish(f"data/{name}.tar", tar_bytes(docs)) for name, docs in parts.items())
    output.commit(Manifest(asset="a", partition=None, fingerprint="f", files=files, counts=Counts()))


def test_order_of_writing_does_not_matter() -> None:
    pairs = [pair(n) for n in range(20)]
    shuffled = random.Random(1).sample(pairs, len(pairs))
    assert tar_bytes(pairs) == tar_bytes(shuffled)
    assert tar_bytes(pairs) != tar_bytes(pairs[1:])


def test_the_bytes_are_those_of_earlier_releases_which_wrote_with_webdataset() -> None:
    pairs, expected = [pair(n) for n in range(3)], io.BytesIO()
    pairs[1][1].update({f"{format_id(1)}.{n}.jpg": bytes(600 * n) for n in (10, 2)})
    with webdataset.TarWriter(expected, encoder=False, user="", group="", mode=0o644, mtime=0) as tar:
        for document, media in pairs:
            parts = {name.partition(".")[2]: data for name, data in media.items()}
            key = format_id(document.sample_id)
            tar.write({"__key__": key, "json": document.model_dump_json().encode(), **parts})
    assert tar_bytes(pairs) == expected.getvalue()


READERS = {
    "iteration": lambda tar: [dict(media) for _, media in tar],
    "files": lambda tar: list(tar.iter_files()),
    "member": lambda tar: tar.read(tar.find(f"{format_id(200)}.0")),
    "document": lambda tar: dict(tar.read_document(200)[1]),
    "span": lambda tar: dict(tar.read_document(200, (0, 2048))[1]),
    "stored": lambda tar: StoredImages(tar.members)[0],
}


@pytest.mark.parametrize("has_index", [False, True])
@pytest.mark.parametrize("reader", READERS)
def test_every_way_of_reading_notices_a_changed_image(tmp_path: Path, reader: str, has_index: bool) -> None:
    publish(tmp_path, {"0": [pair(200), pair(201)]})
    intact = (file := tmp_path / "data/0.tar").read_bytes()
    if has_index:
        index_files(str(file), unpack_files(intact)).publish()
    assert READERS[reader](CuratedTar(str(tmp_path), "data/0.tar"))
    file.write_bytes(intact.replace(bytes([200]) * 9, bytes(9), 1))
    fix = "restores its images" if has_index else f"Remove the folder {tmp_path},"
    with pytest.raises(DamagedTarError, match=f"{file}: the tar is damaged.*{fix}"):
        READERS[reader](CuratedTar(str(tmp_path), "data/0.tar"))
    assert find_damaged({str(file): len(intact)})
    assert dict(CuratedTar(str(tmp_path), "data/0.tar").read_document(201)[1]) == pair(201)[1]


def test_documents_come_back_as_written(tmp_path: Path) -> None:
    pairs = [pair(n) for n in range(5)]
    publish(tmp_path, {"000000": pairs[:3], "000001": pairs[3:]})
    assert captioned_units(str(tmp_path)) == ["data/000000.tar", "data/000001.tar"]
    assert list(iter_documents(str(tmp_path))) == pairs
    assert list(iter_unit(str(tmp_path), "data/000001.tar")) == pairs[3:]


def test_webdataset_reads_what_is_published(tmp_path: Path) -> None:
    """As its users write it: nothing of ours is needed to read a tar."""
    document, media = pictured(Image.new("RGB", (3, 2), "red"), 3, 2)
    (tmp_path / "a.tar").write_bytes(tar_bytes([(document, {f"{format_id(1)}.0.png": media["a"]})]))
    samples = webdataset.WebDataset(str(tmp_path / "a.tar"), shardshuffle=False).decode("pil")
    ((image, text),) = samples.to_tuple("0.jpg;0.png", "json")
    assert (image.size, image.getpixel((0, 0))) == ((3, 2), (255, 0, 0))
    assert Document.model_validate(text) == document


def test_a_missing_member_is_noticed(tmp_path: Path) -> None:
    document, _ = pair(3)
    publish(tmp_path, {"000000": [(document, {})]})
    with pytest.raises(ValueError, match="names"):
        list(iter_documents(str(tmp_path)))


def pictured(image: Image.Image, width: int, height: int) -> tuple[Document, Media]:
    """A document that says of its picture that it has this size."""
    buffer = io.BytesIO()
    image.save(buffer, "PNG")
    segment = ImageSegment(member="a", width=width, height=height, sha256="")
    return Document(sample_id=1, family="t2i", segments=(segment,), metadata={}), {"a": buffer.getvalue()}


@pytest.mark.integration
def test_a_picture_that_curation_accepted_is_decoded_however_large() -> None:
    large = Image.new("1", (MAX_PIXELS // 2000 + 1, 2000))
    assert first_picture(*pictured(large, *large.size)).size == large.size


def test_a_picture_larger_than_its_document_says_is_not() -> None:
    with pytest.raises(DecodeError, match="too_many_pixels"):
        first_picture(*pictured(Image.new("1", (20, 30)), 20, 29))


def test_a_packed_tar_has_the_bytes_that_tarfile_writes() -> None:
    rng = random.Random(0)
    for count in range(24):
        sizes = rng.choices([0, 1, 511, 512, 513, 8704, 70_000], k=count)
        files = [("~" * rng.choice([1, 21, 100]), rng.randbytes(size)) for size in sizes]
        with tarfile.open(fileobj=(expected := io.BytesIO()), mode="w") as tar:
            for name, data in files:
                (member := tarfile.TarInfo(name)).size = len(data)
                tar.addfile(member, io.BytesIO(data))
        assert pack_files(files) == expected.getvalue()
    for name in ("a" * 101, "é"):
        with pytest.raises(ValueError, match=r"does not fit|ascii"):
            pack_files([(name, b"")])
