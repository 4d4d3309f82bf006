"""Prompts from curated captions, and rewards from the encoders that curation accepts."""

from __future__ import annotations

import hashlib
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest
import torch
from PIL import Image
from pydantic import ValidationError
from tests.jobs.support import LEVEL, commit
from tests.model.pretend_cuda import pretend_cuda
from tiny_encoders import publish_encoder

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.fingerprints.named_models import named_models
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.reinforce.prompts import Prompt, read_prompts
from nextscale.jobs.reinforce.reward_encoders import RewardEncoders
from nextscale.jobs.reinforce.rewards import list_training_rewards, open_judge, score
from nextscale.jobs.reinforce.settings import (
    CaptionChoice,
    ClipReward,
    ColoursReward,
    LikenessReward,
    Reinforcement,
    ReinforceSettings,
)
from nextscale.model.inference.outputs import png_bytes

SECTION = {"level": "tiny", "steps": 1, "learning_rate": 1}


def noise(number: int) -> Image.Image:
    pixels = np.random.default_rng(number).integers(256, size=(4, 4, 3), dtype=np.uint8)
    return Image.fromarray(pixels).resize((64, 64))


def publish_drop(folder: Path, captions: dict[int, str], classes: dict[int, str] | None = None) -> str:
    """Publish a `t2i/captioned` in which sample `n` shows `noise(n)`, and has one rejected record."""
    documents, rows = [], [{"sample_id": 999, "status": "rejected", "text": "rejected", "unit": None}]
    for id_, caption in captions.items():
        png, member = png_bytes(noise(id_), {}), f"{format_id(id_)}.0.png"
        image = ImageSegment(member=member, width=64, height=64, sha256=hashlib.sha256(png).hexdigest())
        segments = (TextSegment(text=caption), image)
        documents.append((Document(sample_id=id_, family="t2i", segments=segments), {member: png}))
        rows.append({"sample_id": id_, "status": "kept", "text": caption, "unit": "a"})
    for row in rows:
        row["source"] = f"{(classes or {}).get(row['sample_id'], 'images')}/{row['sample_id']}.png"
    output, table = Output(str(folder)), pa.Table.from_pylist(rows)
    table = table.set_column(0, "sample_id", table["sample_id"].cast(pa.uint64()))
    files = [output.publish("data/a.tar", tar_bytes(documents)), output.publish_table(CATALOGUE, table)]
    return commit(folder, "t2i/captioned", files)


def prompts_of(folders: list[str], count: int = 100, reward: object = None, **choice: object) -> list[Prompt]:
    rewards = {"rewards": {"own": reward}} if reward else {}
    settings = ReinforceSettings(
        reinforcement=Reinforcement(**SECTION, prompts={"captions": str(count)}, **rewards),
        level=LEVEL,
        model=Model(preset="tiny"),
        captions=CaptionChoice(**{"seed": 0} | choice),
    )
    return read_prompts(settings, 0, {"t2i/captioned": folders})


def texts(prompts: list[Prompt]) -> list[str]:
    return [one.text for one in prompts]


@pytest.fixture(scope="module")
def encoders(tmp_path_factory: pytest.TempPathFactory) -> dict[str, dict[str, str]]:
    folder = tmp_path_factory.mktemp("encoders")
    for family in ("siglip", "dinov2"):
        publish_encoder(folder / family, family)
    return {one.name: {"kind": "transformers", "model": str(one)} for one in folder.iterdir()}


@pytest.fixture(scope="module")
def dino(encoders: dict[str, dict[str, str]]) -> PublishedEncoder:
    return PublishedEncoder(encoders["dinov2"]["model"])


def test_the_seed_chooses_distinct_captions_however_they_are_split_into_drops(tmp_path: Path) -> None:
    captions = {number: f"caption {number % 12}" for number in range(24)} | {30: "an <image> mark"}
    whole = [publish_drop(tmp_path / "whole", captions)]
    parts = [publish_drop(tmp_path / str(n), dict(list(captions.items())[n::5])) for n in range(5)]
    assert sorted(texts(prompts_of(whole))) == sorted(f"caption {number}" for number in range(12))
    chosen = prompts_of(whole, 5)
    assert len(set(texts(chosen))) == 5
    assert [(one.text, one.example) for one in prompts_of(parts, 5)] == [(p.text, p.example) for p in chosen]
    assert set(texts(prompts_of(whole, 5, seed=1))) != set(texts(chosen))


def test_a_forgotten_image_gives_neither_a_prompt_nor_a_reference(tmp_path: Path) -> None:
    folders = [publish_drop(tmp_path, {1: "alone", 2: "shared", 3: "shared"})]
    for forgotten, left in ((2, 3), (3, 2)):
        (prompt,) = prompts_of(folders, forgotten=[format_id(1), format_id(forgotten)])
        assert (prompt.text, [one.real.sample_id for one in prompt.references]) == (
            "shared",
            [format_id(left)],
        )
    with pytest.raises(UserError, match="no curated image has a usable caption"):
        prompts_of(folders, forgotten=[format_id(number) for number in (1, 2, 3)])


def values(reward: object, prompt: Prompt, images: list[Image.Image], runner: Runner = ON_CPU) -> list[float]:
    return [one.value for one in score(open_judge("own", reward, SourceText(), runner), prompt, images)]


def test_clip_takes_an_encoder_with_a_text_tower(encoders: dict[str, dict[str, str]]) -> None:
    reward, images = ClipReward(encoder=encoders["siglip"]), [noise(1), noise(2)]
    siglip = PublishedEncoder(encoders["siglip"]["model"])
    cosines = torch.cosine_similarity(siglip.images(images), siglip.texts(["a cat"]))
    assert values(reward, Prompt("a cat"), images) == pytest.approx(cosines.tolist(), abs=1e-6)
    with pytest.raises(UserError, match=r"rewards\.own\.encoder\.model: .* embeds no text"):
        open_judge("own", ClipReward(encoder=encoders["dinov2"]), SourceText())


def test_a_changed_reference_is_an_error_and_no_missing_reward(
    encoders: dict[str, dict[str, str]], tmp_path: Path
) -> None:
    reward = LikenessReward(encoder=encoders["dinov2"])
    (prompt,) = prompts_of([publish_drop(tmp_path, {1: "roses"})], reward=reward)
    assert values(reward, prompt, [noise(1)]) == pytest.approx([1], abs=1e-4)
    tar = tmp_path / "data/a.tar"
    tar.write_bytes(tar.read_bytes().replace(b"IEND\xae", b"IEND\x00"))
    with pytest.raises(UserError, match=r"a\.tar: the tar is damaged"):
        values(reward, prompt, [noise(1)])


def test_an_encoder_replaces_the_default_model_of_clip(encoders: dict[str, dict[str, str]]) -> None:
    reward = ClipReward(encoder=encoders["siglip"])
    assert [one.setting for one in named_models(reward)] == ["encoder.model"]
    assert ClipReward(**reward.model_dump()) == reward
    assert ClipReward(**reward.model_dump() | {"encoder": None}) == ClipReward()
    with pytest.raises(ValidationError, match="either model or encoder"):
        ClipReward(model="hf-hub:a/b", encoder=encoders["siglip"])


@pytest.mark.parametrize(("photos", "averaged"), [(1, 1), (2, 1), (5, 2), (12, 3)])
def test_likeness_averages_the_nearest_images_of_the_caption(
    encoders: dict[str, dict[str, str]], dino: PublishedEncoder, tmp_path: Path, photos: int, averaged: int
) -> None:
    reward = LikenessReward(encoder=encoders["dinov2"], references=8)
    folders = [publish_drop(tmp_path, dict.fromkeys(range(photos), "roses") | {50: "tulips"})]
    prompt = next(one for one in prompts_of(folders, reward=reward) if one.text == "roses")
    ids = [int(one.real.sample_id, 16) for one in prompt.references]
    assert len(set(ids) & set(range(photos))) == len(ids) == min(photos, 8)
    images = [noise(ids[0]), noise(50)]
    cosines = (dino.images(images) @ dino.images(map(noise, ids)).T).tolist()
    expected = [np.mean(sorted(row)[-averaged:]) for row in cosines]
    assert values(reward, prompt, images) == pytest.approx(expected, abs=1e-5)
    with pretend_cuda():
        assert values(reward, prompt, images, Runner("cuda")) == pytest.approx(expected, abs=0.02)


def ids_of(references) -> set[int]:
    return {int(one.real.sample_id, 16) for one in references}


def test_likeness_by_class_contrasts_the_prompts_folder_with_the_others(
    encoders, dino, tmp_path: Path
) -> None:
    captions = {1: "red", 2: "red", 3: "pink", 4: "red", 5: "tall", 6: "gone", 7: "loose"}
    classes = {1: "roses", 2: "roses", 3: "roses", 4: "tulips", 5: "tulips", 6: "roses"}
    drops = [publish_drop(tmp_path / str(n), dict(list(captions.items())[n::2]), classes) for n in range(2)]
    plain = LikenessReward(encoder=encoders["dinov2"], side=42)
    reward = plain.model_copy(update={"by": "class", "contrast": 0.5})
    prompts = {one.text: one for one in prompts_of(drops, reward=reward, forgotten=[format_id(6)])}
    assert list(map(ids_of, prompts["red"].classes)) == [{1, 2, 3}, {4, 5}]
    assert list(map(ids_of, prompts["tall"].classes)) == [{4, 5}, {1, 2, 3}]
    images = list(map(noise, range(1, 6)))
    features = dino.features(images, 42)
    cosines = torch.cosine_similarity(features[:, None], features, dim=2)
    expected = pytest.approx((cosines[:, :3].amax(1) - 0.5 * cosines[:, 3:].amax(1)).tolist(), abs=1e-5)
    assert values(reward, prompts["pink"], images) == expected
    assert values(plain, prompts["pink"], images) != expected
    assert values(reward, prompts["loose"], images) == values(plain, prompts["loose"], images)
    with pytest.raises(ValidationError, match="set `by: class`"):
        LikenessReward(encoder=encoders["dinov2"], contrast=0.5)


def test_variety_pays_an_image_for_differing_from_its_group(encoders, dino, tmp_path: Path) -> None:
    plain, varied = (LikenessReward(encoder=encoders["dinov2"], variety=one) for one in (0, 0.5))
    (prompt,) = prompts_of([publish_drop(tmp_path, {1: "roses"})], reward=plain)
    images = [noise(2), noise(2), Image.new("RGB", (64, 64), "red")]
    scores = score(open_judge("own", varied, SourceText()), prompt, images)
    likeness = values(plain, prompt, images)
    assert list_training_rewards(plain, scores) == likeness
    distance = 1 - float(torch.dot(*dino.images(images[1:])))
    bonus = np.subtract(list_training_rewards(varied, scores), likeness)
    assert bonus == pytest.approx([distance / 4, distance / 4, distance / 2], rel=1e-2)


def test_colours_ignore_the_layout_and_count_most_in_the_centre(tmp_path: Path) -> None:
    (prompt,) = prompts_of([publish_drop(tmp_path, {1: "roses"})], reward=ColoursReward())
    corner, centre = noise(1), noise(1)
    corner.paste("red", (0, 0, 24, 24))
    centre.paste("red", (20, 20, 44, 44))
    found = values(ColoursReward(), prompt, [noise(1).rotate(90), corner, centre, Image.new("L", (9, 5))])
    assert found[0] == pytest.approx(1, abs=1e-3)
    assert found[0] > found[1] > found[2] > found[3]
    with pytest.raises(ValidationError, match="needs the real images"):
        Reinforcement(**SECTION, rewards={"own": {"kind": "colours"}})


def test_likeness_needs_curated_captions(encoders: dict[str, dict[str, str]]) -> None:
    with pytest.raises(ValidationError, match=r"set prompts to \{captions: N\}"):
        Reinforcement(**SECTION, rewards={"own": {"kind": "likeness", "encoder": encoders["dinov2"]}})


def test_rewards_that_name_the_same_encoder_share_it_and_its_embeddings(
    encoders: dict[str, dict[str, str]],
) -> None:
    loaded, images = RewardEncoders(), [noise(1)]
    first = loaded.open("a", ClipReward(encoder=encoders["siglip"]))
    assert loaded.open("b", LikenessReward(encoder=encoders["siglip"])) is first
    assert loaded.open("c", LikenessReward(encoder=encoders["dinov2"])) is not first
    with patch.object(first, "embed", wraps=first.embed) as embed:
        assert first.images(images).equal(first.images([*images]))
        assert embed.call_count == 1
    assert not first.images(images).equal(first.images([noise(2)]))


def test_groups_that_are_embedded_ahead_share_one_call(encoders: dict[str, dict[str, str]]) -> None:
    loaded, groups = RewardEncoders(), [[noise(1), noise(2)], [noise(3)]]
    encoder = loaded.open("a", LikenessReward(encoder=encoders["dinov2"]))
    with patch.object(encoder, "embed", wraps=encoder.embed) as embed:
        expected = [encoder.images(images) for images in groups]
        assert embed.call_count == 2
        loaded.embed_ahead([*groups[1], *groups[0]])
        torch.testing.assert_close([encoder.images(images) for images in groups], expected, atol=1e-5, rtol=0)
        assert embed.call_count == 3


def test_the_reward_for_scenes_reads_the_claims_of_a_caption(tmp_path: Path) -> None:
    folders = [publish_drop(tmp_path, {1: "a photo of a red star on a gray background", 2: "joy"})]
    truths = {one.text[:3]: one.truth for one in prompts_of(folders, reward={"kind": "scenes"})}
    assert (truths["a p"].include[0].color, truths["a p"].background, truths["joy"]) == ("red", "gray", None)
    assert not any(one.truth for one in prompts_of(folders, reward={"kind": "colours"}))
