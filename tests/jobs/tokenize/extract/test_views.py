"""Several views of an image: what they show, how they are stored, and the latents that they share."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image
from tests.autoencoders import save_autoencoder
from tests.jobs.tokenize.extract.curated import document, of_family, picture

from nextscale.jobs.common.formats.schemas import DocumentTokens, SegmentTokens, from_row, to_row
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.jobs.tokenize.extract.encode import Encoder
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.extract.side_words import names_a_side
from nextscale.jobs.tokenize.extract.views import canvas, first_view
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.images.resizing import fit_to
from nextscale.model.scales import square
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.autoencoder import config_for
from nextscale.model.tokenizer.codebook import initialize_codebook

SCHEDULE = square([1, 2, 4], cell=8)
VIEWS = Views(count=18, crop=2 / 3)
"""Of 6x6 cells, there are nine crops of 4x4."""
SCENE = to_tensor([fit_to(decode(picture(3)), canvas(SCHEDULE, VIEWS))])


@pytest.fixture
def tokenizer(tmp_path):
    save_autoencoder(tmp_path / "autoencoder")
    made = ImageTokenizer(config_for(str(tmp_path / "autoencoder"), 64)).eval()
    scenes = to_tensor([decode(picture(place, 32, 32)) for place in range(8)])
    initialize_codebook(made, scenes, SCHEDULE, torch.Generator().manual_seed(0), damped=True)
    return made


def encoded(tokenizer, *pairs, views=VIEWS, probability=0):
    images = PictureEncoder(tokenizer, Correction(probability, top_k=8), "cpu")
    encoder = Encoder(load_text_tokenizer(), "native", images, (SCHEDULE,), "small", views=views)
    piece = encoder.encode(pairs)
    assert not piece.refused
    return {row["sample_id"]: from_row(row) for row in piece.rows}


def codes_of(found, kind="targets"):
    """Of each view of the only document's last image."""
    (one,) = found.values()
    return [tuple(getattr(one.view(number).segments[-1], kind)) for number in range(one.views)]


def crops_of(tokenizer, image):
    features = tokenizer.features(image)
    crops = (features[..., top : top + 4, left : left + 4] for top in range(3) for left in range(3))
    return [
        tuple(torch.cat(tokenizer.quantizer(one, SCHEDULE.grids).nearest, 1)[0].tolist()) for one in crops
    ]


def test_views_are_every_crop_of_the_image_and_of_its_mirror_image_the_centre_first(tokenizer):
    found = codes_of(encoded(tokenizer, document("t2i", "a scene", picture(3))))
    plain, mirrored = crops_of(tokenizer, SCENE), crops_of(tokenizer, SCENE.flip(-1))
    assert sorted(found) == sorted(plain + mirrored)
    assert found[0] == plain[4]
    assert len(set(found)) == 18


def test_the_first_view_is_shown_as_the_cells_that_it_has():
    cells = Image.fromarray(np.arange(49, dtype=np.uint8).reshape(7, 7).repeat(8, 0).repeat(8, 1))
    assert np.asarray(first_view(cells, SCHEDULE))[::8, ::8].tolist() == [
        [8 + 7 * y + x for x in range(4)] for y in range(4)
    ]


@pytest.mark.parametrize("caption", ["a cup left of a jug", "Rightmost, a cup", "左边有一个红球"])
def test_an_image_whose_text_names_a_side_is_never_mirrored(tokenizer, caption):
    found = codes_of(encoded(tokenizer, document("t2i", caption, picture(3))))
    assert sorted(found) == sorted(2 * crops_of(tokenizer, SCENE))


def test_a_side_is_recognised_or_suspected_in_any_language():
    def names(caption):
        return names_a_side(document("t2i", caption, picture(3))[0])

    sided = [
        *("links liegt ein Ball", "un ballon à gauche", "la taza de la derecha", "kubek po lewej stronie"),
        *(
            "мяч слева",
            "왼쪽에 공",
            "كرة على اليسار",
            "μπάλα αριστερά",
            "mpira mwekundu uko upande wa kushoto",
        ),
        "egy piros labda a kép bal oldalán",
    ]
    plain = ["a red ball", "tulips", "ein roter Ball im Gras", "un ballon rouge", "一个红球", "ラーメン", ""]
    assert [one for one in (*sided, *plain) if names(one)] == sided


def test_documents_with_several_images_stay_whole(tokenizer):
    pairs = [of_family(name, 1) for name in ("t2i", "understanding", "edit", "video", "text")]
    found = encoded(tokenizer, *pairs)
    assert [found[one.sample_id].views for one, _ in pairs] == [18, 18, 1, 1, 1]
    assert codes_of(encoded(tokenizer, pairs[2])) == codes_of(encoded(tokenizer, pairs[2], views=None))


def test_equal_crops_differ_in_their_self_correction_and_depend_on_no_other_document(tokenizer):
    pair, same = of_family("t2i", 1), Views(count=4, crop=1, flip=False)
    alone = encoded(tokenizer, pair, views=same, probability=1)
    among = encoded(tokenizer, of_family("t2i", 2), pair, views=same, probability=1)
    assert len(set(codes_of(alone, "inputs"))) == 4
    assert codes_of(alone, "inputs") == codes_of({0: among[pair[0].sample_id]}, "inputs")


@settings(derandomize=True, max_examples=30)
@given(views=st.integers(1, 5), lengths=st.lists(st.integers(1, 9), min_size=1, max_size=3))
def test_views_survive_a_row(views, lengths):
    rng = np.random.default_rng(0)
    codes = [rng.integers(3, size=(2, views, length)).astype(np.uint16) for length in lengths]
    stored = DocumentTokens(1, "t2i", tuple(SegmentTokens.of_views(True, "s", *one) for one in codes))
    read = from_row(to_row(stored, 1, 1))
    for number in range(2 * views):
        for segment, own in zip(read.view(number).segments, codes, strict=True):
            assert np.array_equal([segment.targets, segment.inputs], own[:, number % views])


def test_cached_latents_give_the_same_codes_without_encoding_again(tokenizer, tmp_path):
    pair, passes = of_family("t2i", 1), []
    wanted = codes_of(encoded(tokenizer, pair))
    encoder = tokenizer.pixel_encoder
    encoder.register_forward_hook(lambda *_: passes.append(1))

    def passes_of_a_job():
        tokenizer.pixel_encoder = encoder
        cache_latents(tokenizer, str(tmp_path / "cache"))
        passes.clear()
        return codes_of(encoded(tokenizer, pair)) == wanted, len(passes)

    assert [passes_of_a_job(), passes_of_a_job()] == [(True, 2), (True, 0)]
    entry = next(path for path in (tmp_path / "cache").rglob("*") if path.is_file())
    entry.write_bytes(entry.read_bytes()[:-1] + b"?")
    assert passes_of_a_job() == (True, 1)
    edited = SCENE.clone()
    edited[..., 0, 0] = 0.5
    for other in (SCENE, edited, SCENE[..., :32, :32], SCENE.reshape(1, 3, 24, 96)):
        assert torch.equal(tokenizer.pixel_encoder(other), encoder(other))
    next(encoder.parameters()).data.neg_()
    assert passes_of_a_job() == (False, 2)
