"""Cropping photos to their main subject, and keeping the typical photos of each class."""

import io
import json
import random

import numpy as np
import pytest
import torch
import transformers
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image, ImageDraw, ImageFilter
from tests.published import DINOV2

import nextscale
from nextscale.assets.execution.before_training import _describe_cropping
from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.pictures import neighbour_index
from nextscale.jobs.curate.t2i.glossary import _MAIN_SUBJECT
from nextscale.jobs.curate.t2i.main_subject import typical
from nextscale.jobs.curate.t2i.main_subject.attention import SubjectFinder, find_square
from nextscale.jobs.curate.t2i.main_subject.crop import crop_original
from nextscale.jobs.curate.t2i.main_subject.typical import MIN_PROMINENCE, measure_typicality, split_quota
from nextscale.jobs.curate.t2i.settings import T2ICuration
from nextscale.jobs.tokenize.tokenizer.dataset import find_pictures
from nextscale.model.levels import Level


def attend_to_disc(row, column, radius, shape=(12, 18)):
    rows_H, columns_W = (torch.arange(side) + 0.5 for side in shape)
    return (torch.hypot(rows_H[:, None] - row, columns_W - column) < radius) + 0.05


def test_the_square_is_centred_on_the_attention_and_not_smaller_than_allowed():
    tight = find_square(attend_to_disc(4, 13, 2.8), min_side=1)
    assert tight.side < 12
    assert abs(tight.left + tight.side / 2 - 13) <= 1
    assert abs(tight.top + tight.side / 2 - 4) <= 1
    assert tight.prominence > MIN_PROMINENCE
    assert find_square(attend_to_disc(4, 13, 2.8), min_side=50).side == 12


@pytest.mark.parametrize("attention_HW", [torch.ones(12, 16), torch.zeros(12, 12)])
def test_even_attention_has_no_prominence(attention_HW):
    assert abs(find_square(attention_HW, min_side=1).prominence) < 1e-5


@given(st.dictionaries(st.text(max_size=2), st.integers(1, 300), max_size=6), st.integers(1, 900))
def test_quotas_use_the_whole_total_and_are_even_among_the_larger_classes(sizes, total):
    quotas = split_quota(sizes, total)
    assert sum(quotas.values()) == min(total, sum(sizes.values()))
    assert all(quotas[name] <= sizes[name] for name in sizes)
    assert all(quotas[name] >= max(quotas.values()) - 1 for name in sizes if quotas[name] < sizes[name])


def embed_varieties(varieties):
    embeddings_ND = np.eye(8)[varieties] + np.random.default_rng(0).normal(0, 0.03, (len(varieties), 8))
    return embeddings_ND / np.linalg.norm(embeddings_ND, axis=1, keepdims=True)


@pytest.mark.parametrize("scale", [1, 60])
def test_both_common_varieties_are_typical_and_outliers_are_not(scale):
    embeddings_ND = embed_varieties([0] * 12 * scale + [1] * 6 * scale + [2, 3, 4])
    typicality_N = measure_typicality(embeddings_ND, np.ones(len(embeddings_ND)))
    assert typicality_N[:-3].min() > 0.9 > 0.3 > typicality_N[-3:].max()


@pytest.mark.parametrize("seed", range(3))
def test_the_index_of_a_large_class_gives_the_typicality_of_comparing_all_pairs(monkeypatch, seed):
    rng = np.random.default_rng(seed)
    embeddings_ND, prominences_N = embed_varieties(rng.geometric(0.5, 600).clip(max=7)), rng.random(600)
    exact_N = measure_typicality(embeddings_ND, prominences_N)
    monkeypatch.setattr(typical, "MAX_EXACT", 0)
    monkeypatch.setattr(neighbour_index, "MAX_EXHAUSTIVE", 0)
    assert 0 < np.abs(measure_typicality(embeddings_ND, prominences_N) - exact_N).max() < 0.001
    monkeypatch.setattr(neighbour_index, "COMPARED", 8)
    assert np.abs(measure_typicality(embeddings_ND, prominences_N) - exact_N).max() > 0.01


def test_a_variety_without_clear_subjects_is_not_typical_but_a_tiny_class_is():
    embeddings_ND = embed_varieties([0] * 10 + [1] * 10)
    typicality_N = measure_typicality(embeddings_ND, np.repeat([0.6, 0.1], 10))
    assert typicality_N[:10].min() > 0.9 > 0.3 > typicality_N[10:].max()
    assert measure_typicality(embeddings_ND[8:11], np.ones(3)).tolist() == [1, 1, 1]


def test_a_crop_applies_to_the_upright_photo_and_drops_its_metadata():
    upright = Image.new("RGB", (60, 40), "blue")
    upright.paste("red", (30, 10, 50, 30))
    exif = Image.Exif()
    exif[0x0112] = 6  # A viewer turns the stored pixels clockwise.
    upright.transpose(Image.Transpose.ROTATE_90).save(file := io.BytesIO(), "PNG", exif=exif)
    row = {"format": "png", "width": 60, "height": 40, "crop_left": 30, "crop_top": 10, "crop_side": 20}
    cropped_row, data = crop_original(row, file.getvalue())
    assert decode(data).getcolors() == [(400, (255, 0, 0))]
    assert (cropped_row["width"], cropped_row["height"]) == (20, 20)
    assert not Image.open(io.BytesIO(data)).getexif()
    assert crop_original(row | {"crop_side": None}, file.getvalue())[1] == file.getvalue()


@pytest.mark.parametrize("name", [*_MAIN_SUBJECT, "atypical"])
def test_a_score_may_have_the_name_of_a_column_only_without_the_section(name):
    scores = {name: {"target": "builtin:language"}}
    with pytest.raises(ValueError, match="give the score another name"):
        T2ICuration(scores=scores, main_subject={})
    assert name in T2ICuration(scores=scores).scores


def paint_meadow(seed, size):
    rng = random.Random(seed)
    noise = Image.frombytes("L", (24, 16), rng.randbytes(384)).resize(size, Image.Resampling.BICUBIC)
    return Image.merge("RGB", [noise.point(lambda v, low=low: low + v // 4) for low in (30, 90, 20)])


def paint_flower(seed, centre):
    """Return a blurred meadow with one daisy, whose petals differ from seed to seed."""
    image, rng = paint_meadow(seed, (360, 240)).filter(ImageFilter.GaussianBlur(3)), random.Random(seed)
    draw, (x, y) = ImageDraw.Draw(image), centre
    for angle in np.linspace(0, 2 * np.pi, 14, endpoint=False):
        length = rng.uniform(42, 52)
        draw.line((x, y, x + length * np.cos(angle), y + length * np.sin(angle)), "white", width=12)
    draw.ellipse((x - 15, y - 15, x + 15, y + 15), "gold")
    return image


CENTRES = [(80, 80), (280, 160), (90, 160), (270, 80), (180, 120), (250, 120)]


def start_project(folder, encoder, **section):
    overrides = {
        "model.pretrained": "scenes",
        "sources.t2i.uri": str(folder / "photos"),
        "curation.t2i.filters": {"min_sharpness": 0, "min_entropy": 0, "max_border": 1, "max_frame": 1},
        "curation.t2i.captions.fallback": "{folder} photo",
        "curation.t2i.main_subject": {"encoder": encoder, **section},
        "replay": None,
        "metrics": None,
    }
    return nextscale.Project("finetune", folder / "home", overrides)


@pytest.mark.usefixtures("ray_session")
def test_a_run_crops_the_subjects_and_rejects_the_odd_photo(published, tmp_path, capfd):
    for name in ("daisy", "few"):
        (tmp_path / "photos" / name).mkdir(parents=True)
    for number, centre in enumerate(CENTRES):
        paint_flower(number, centre).save(tmp_path / f"photos/daisy/{number}.jpg", quality=92)
    paint_meadow(10, (360, 240)).save(tmp_path / "photos/daisy/no-flower.png")
    for number, size in enumerate([(2000, 100), (100, 100), (90, 300)]):
        paint_meadow(20 + number, size).save(tmp_path / f"photos/few/{number}.png")
    project = start_project(tmp_path, published(DINOV2), max_images=8)
    project.run("tokens/t2i")

    rows = {row["source"]: row for row in project.catalogue("t2i/captioned").to_pylist()}
    assert rows["daisy/no-flower.png"]["reason"] == "atypical"
    assert all(row["reason"] != "atypical" for source, row in rows.items() if source.startswith("few/"))
    (folder,) = project.folders("t2i/captioned")
    sizes = {image.sample_id: (image.width, image.height) for image in find_pictures([folder])}
    daisies = [(rows[f"daisy/{number}.jpg"], centre) for number, centre in enumerate(CENTRES)]
    cropped = [(row, centre) for row, centre in daisies if row["crop_side"]]
    assert len(cropped) >= 4, "DINOv2 finds most of these drawings, though less clearly than photos"
    for row, (x, y) in cropped:
        left, top, side = row["crop_left"], row["crop_top"], row["crop_side"]
        assert 112 <= side < 240
        assert max(abs(left + side / 2 - x), abs(top + side / 2 - y)) < side / 4, json.dumps(row, default=str)
        assert sizes[row["sample_id"]] == (side, side)
    assert set(project.catalogue("tokens/t2i")["status"].to_pylist()) == {"kept"}

    (note,) = _describe_cropping(folder, "square", Level(schedule=[1, 2], cell=8))
    uncropped = [row for row in rows.values() if row["status"] == "kept" and not row["crop_side"]]
    assert note.startswith(f"{sum(row['width'] != row['height'] for row in uncropped)} of 8 images lose")

    whole = start_project(tmp_path, published(DINOV2), crop=False)
    assert "t2i/located" in [one.asset for one in whole.run("t2i/captioned").outputs if one.reused]
    (folder,) = whole.folders("t2i/captioned")
    assert sum((image.width, image.height) == (360, 240) for image in find_pictures([folder])) == 7

    assert "No photo is kept" not in capfd.readouterr().err
    start_project(tmp_path, published(DINOV2), max_images=1).run("t2i/typical")
    assert "No photo is kept from 1 of 2 folders" in capfd.readouterr().err


@pytest.mark.usefixtures("ray_session")
def test_a_photo_with_its_own_caption_is_cropped_only_on_request(published, tmp_path):
    (tmp_path / "photos").mkdir()
    for number, centre in enumerate(CENTRES):
        paint_flower(number, centre).save(tmp_path / f"photos/{number}.jpg", quality=92)
        (tmp_path / f"photos/{number}.txt").write_text("a daisy in a wide meadow")

    def count_crops(**section):
        project = start_project(tmp_path, published(DINOV2), **section)
        project.run("t2i/captioned")
        return sum(
            image.width == image.height for image in find_pictures([project.folders("t2i/captioned")[0]])
        )

    assert count_crops() == 0
    assert count_crops(crop_captioned=True) >= 4


@pytest.mark.integration
def test_another_kind_of_encoder_is_refused_before_any_work(tmp_path):
    (tmp_path / "photos").mkdir()
    paint_flower(0, CENTRES[0]).save(tmp_path / "photos/0.jpg")
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    transformers.CLIPVisionModel(transformers.CLIPVisionConfig(**sizes)).save_pretrained(tmp_path / "clip")
    with pytest.raises(UserError, match=r"main_subject\.encoder: .*needs a Dinov2Model"):
        start_project(tmp_path, str(tmp_path / "clip")).run("t2i/captioned")
    assert not (tmp_path / "home/curated").exists()


@pytest.mark.usefixtures("ray_session")
def test_only_the_shortlist_is_measured_in_full_and_every_photo_is_accounted_for(published, tmp_path):
    (tmp_path / "photos/daisy").mkdir(parents=True)
    for number, centre in enumerate(CENTRES):
        paint_flower(number, centre).save(tmp_path / f"photos/daisy/{number}.jpg", quality=92)
    for number in range(3):
        paint_meadow(10 + number, (360, 240)).save(tmp_path / f"photos/daisy/no-flower-{number}.png")
    project = start_project(tmp_path, published(DINOV2), max_images=2, shortlist=2)
    project.run("t2i/captioned")
    assert len(project.catalogue("t2i/surveyed")) == 9
    located = project.catalogue("t2i/located").to_pylist()
    assert len(located) == 4
    assert not any("no-flower" in row["source"] for row in located)
    rows = project.catalogue("t2i/captioned").to_pylist()
    assert sorted(row["reason"] or "kept" for row in rows) == ["atypical"] * 7 + ["kept"] * 2
    assert all(row["crop_side"] is None for row in rows if row["stage"] == "t2i/shortlisted")

    larger = start_project(tmp_path, published(DINOV2), max_images=3, shortlist=2)
    assert "t2i/surveyed" in [one.asset for one in larger.run("t2i/captioned").outputs if one.reused]
    again = larger.catalogue("t2i/located").to_pylist()
    assert len(again) == 6
    assert all(row in again for row in located)


@pytest.mark.integration
def test_bf16_and_the_coarse_search_find_the_subject_too(published):
    image = paint_flower(0, CENTRES[1])
    plain, rounding = (
        SubjectFinder(published(DINOV2), Runner(settings=Inference(precision=one)))
        for one in ("fp32", "bf16")
    )
    (square, exact_D), (rounded, rounded_D) = plain.find(image, 112), rounding.find(image, 112)
    assert 0.99 < exact_D @ rounded_D < 1 - 1e-6
    for found in (square, rounded, *(one.find_coarsely([image], 112)[0][0] for one in (plain, rounding))):
        assert found.left < CENTRES[1][0] < found.left + found.side
        assert found.left > CENTRES[0][0]


def test_a_network_that_gives_nan_stops_the_search(tmp_path):
    sizes = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
    model = transformers.Dinov2Model(transformers.Dinov2Config(**sizes))
    model.embeddings.patch_embeddings.projection.weight.data.fill_(3e38)
    model.save_pretrained(tmp_path)
    finder, image = SubjectFinder(str(tmp_path), Runner()), paint_flower(0, CENTRES[0])
    for search in (lambda: finder.find(image, 1), lambda: finder.find_coarsely([image], 1)):
        with pytest.raises(UserError, match=r"main_subject\.encoder.*not finite"):
            search()
