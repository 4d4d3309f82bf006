"""Readers find curated images through the catalogue, at the places where a walk of the tars finds them."""

import shutil
import tarfile
from pathlib import Path

import pyarrow.compute as pc
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.tokenize.tokenizer.dataset import find_documents, find_pictures


def with_other_sizes(catalogue):
    longer = pc.binary_join_element_wise(catalogue["text"], "x" * 600, "")
    return catalogue.drop_columns(["offset", "text"]).append_column("text", longer)


@pytest.mark.parametrize(
    ("change", "walks"),
    [
        (lambda catalogue: catalogue, False),
        (lambda catalogue: catalogue.drop_columns("offset"), False),
        (with_other_sizes, True),
    ],
)
def test_images_and_documents_are_those_in_the_tars(finished, tmp_path, monkeypatch, change, walks):
    folder = shutil.copytree(finished["captioned"], str(tmp_path / "captioned"))
    catalogue = read_catalogue(folder)
    Output(folder).publish_table(CATALOGUE, catalogue.select(["source"]))
    walked = find_documents([folder], lambda document: document)
    assert len({ref.tar for ref, _ in walked}) > 1

    Output(folder).publish_table(CATALOGUE, change(catalogue))
    opened, open_tar = [], tarfile.open
    monkeypatch.setattr(tarfile, "open", lambda **how: opened.append(how) or open_tar(**how))
    assert find_documents([folder], lambda document: document) == walked
    assert find_pictures([folder]) == [ref for ref, _ in walked]
    assert bool(opened) == walks


@pytest.mark.parametrize("has_offsets", [True, False])
def test_a_reference_verifies_its_image(finished, tmp_path, has_offsets):
    folder = shutil.copytree(finished["captioned"], str(tmp_path / "captioned"))
    if not has_offsets:
        Output(folder).publish_table(CATALOGUE, read_catalogue(folder).select(["source"]))
    changed, *others = find_pictures([folder])
    data = bytearray(Path(changed.tar).read_bytes())
    data[changed.offset + changed.bytes - 1] ^= 1
    Path(changed.tar).write_bytes(data)
    assert all(len(one.read()) == one.bytes for one in others)
    with pytest.raises(UserError, match=f"{changed.tar}: the tar is damaged: {changed.member}"):
        changed.read()


def test_the_offset_of_a_row_leads_to_its_file(finished, source):
    for row in read_catalogue(finished["captioned"]).to_pylist():
        assert (row["offset"] is not None) == (row["status"] == "kept")
        if row["unit"]:
            tar = Path(finished["captioned"], f"data/{row['unit']}.tar").read_bytes()
            assert tar[row["offset"] :][: row["bytes"]] == Path(source.uri, row["source"]).read_bytes()
