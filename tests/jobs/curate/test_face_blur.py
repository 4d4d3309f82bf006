"""Faces are blurred in documents, and nothing else changes. The portrait ships with matplotlib."""

from __future__ import annotations

import hashlib
import io

import numpy as np
import pytest
from matplotlib.cbook import get_sample_data
from PIL import Image
from small_project import small_recipe

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.faces.blur import blur, blur_documents
from nextscale.jobs.curate.faces.detect import detector
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.model.images.decoding import decode_rgba

CASCADES = FaceBlur(model=None)
PORTRAIT = Image.open(get_sample_data("grace_hopper.jpg", asfileobj=False)).resize((128, 150))
NOISE = Image.fromarray(np.random.default_rng(0).integers(0, 256, (150, 128, 3), np.uint8))
FACE, BELOW = np.s_[35:75, 48:82], np.s_[115:]


def written(family, *images, kind="png", **options):
    """The files of a document, then the document and its files after blurring."""
    files = []
    for image in images:
        image.save(buffer := io.BytesIO(), kind, **options)
        files.append(buffer.getvalue())
    pictures = [{"format": kind, "width": 128, "height": 150, "sha256": "0"} for _ in images]
    ((document, media),) = blur_documents(
        [drawing_document(7, family, pictures, files, "a text", {})], CASCADES
    )
    segments = [one for one in document.segments if one.kind == "image"]
    assert [one.member for one in segments] == list(media)
    return files, document, list(media.values())


def detail(image):
    return np.abs(np.diff(np.asarray(image.convert("L"), float)[FACE], 2)).mean()


@pytest.mark.integration
def test_a_face_is_gone_and_the_rest_stays():
    files, document, (noise, portrait) = written("subject", NOISE, PORTRAIT)
    assert noise == files[0]
    assert (document.sample_id, document.metadata) == (7, {"blurred_faces": 1})
    assert document.segments[-1].sha256 == hashlib.sha256(portrait).hexdigest()
    assert detail(decode(portrait)) < detail(PORTRAIT) / 10
    assert np.array_equal(np.asarray(decode(portrait))[BELOW], np.asarray(PORTRAIT)[BELOW])
    assert detector(CASCADES)(decode(portrait)) == []
    assert written("subject", NOISE, PORTRAIT)[2] == [noise, portrait]


def test_both_sides_of_an_edit_are_blurred_at_the_same_place():
    assert detail(decode(written("edit", PORTRAIT, NOISE)[2][1])) < detail(NOISE) / 10


def test_a_rotated_file_is_blurred_upright_and_transparency_stays():
    exif = Image.Exif()
    exif[0x0112] = 6
    _, document, (data,) = written("t2i", PORTRAIT.rotate(90, expand=True), kind="webp", exif=exif)
    assert document.segments[-1].member.endswith(".0.jpg")
    assert (Image.open(io.BytesIO(data)).size, b"Exif" in data) == ((128, 150), False)
    assert detail(decode(data)) < detail(PORTRAIT) / 5
    cut_out = PORTRAIT.convert("RGBA")
    cut_out.paste((0, 0, 0, 0), (0, 140, 128, 150))
    assert decode_rgba(written("t2i", cut_out)[2][0]).getpixel((0, 149))[3] == 0


def test_a_box_may_reach_beyond_the_image():
    assert detail(blur(NOISE, [(-40, -40, 300, 300), (500, 500, 9, 9)])) < detail(NOISE) / 10


def test_another_file_than_yunet_is_refused(tmp_path):
    (tmp_path / "other.onnx").write_bytes(b"no network")
    with pytest.raises(UserError, match="cannot run it as YuNet"):
        detector(FaceBlur(model=str(tmp_path / "other.onnx")))


def test_only_the_stages_that_write_a_sources_images_change():
    recipes = small_recipe(), small_recipe("curation.blur_faces={}")
    old, new = ({one.key: one.code_version(recipe) for one in job_assets(recipe)} for recipe in recipes)
    changed = {key for key in new if old[key] != new[key]}
    assert changed == new.keys() & {"t2i/captioned", "edit/audited", "subject/confirmed", "video/interleaved"}


@pytest.mark.integration
def test_a_small_face_is_found_in_a_large_photo():
    wide = Image.new("RGB", (4000, 400), "grey")
    wide.paste(PORTRAIT, (2500, 120))
    ((x, y, width, height),) = detector(CASCADES)(wide)
    assert x < 2565 < x + width < 2640
    assert y < 175 < y + height
