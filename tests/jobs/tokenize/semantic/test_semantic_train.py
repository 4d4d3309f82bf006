"""The encoder's job: it learns, resumes to the same bytes, and publishes what anyone can load."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from damage import cut_newest_checkpoint
from support import KillAt, KilledError
from transformers import Siglip2Model

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Manifest, read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.encoders.encoder import load_encoder
from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.ingest.sources.settings import FolderSource, ScenesSource, Source
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.tokenize.semantic.dataset import Drop, find_captioned, read_pairs
from nextscale.jobs.tokenize.semantic.settings import SemanticSettings
from nextscale.jobs.tokenize.semantic.train import run, sigmoid_loss
from nextscale.model.semantic import (
    embed_images,
    embed_texts,
    new_semantic_encoder,
    save_semantic_encoder,
    text_ids,
)
from nextscale.model.text import load_text_tokenizer, without_added_markers
from nextscale.model.tokenizer import TokenizerConfig

Spec = JobSpec[SemanticSettings]
FilterSource = Callable[[Source], Drop]


def contents(spec: Spec, manifest: Manifest) -> dict[str, bytes]:
    return {f.path: (Path(spec.output) / f.path).read_bytes() for f in manifest.files}


def test_the_loss_is_the_papers() -> None:
    """Algorithm 1 of arXiv 2303.15343, in float64: every pair on its own."""
    encoder = new_semantic_encoder(TokenizerConfig.preset("tiny"), load_text_tokenizer(), 0).double()
    rng = np.random.default_rng(0)
    images, texts = (e / np.linalg.norm(e, axis=1, keepdims=True) for e in rng.normal(size=(2, 5, 32)))
    with torch.no_grad():
        encoder.logit_scale.fill_(1.3)
        encoder.logit_bias.fill_(-0.7)
    total = 0.0
    for i in range(5):
        for j in range(5):
            logit = np.exp(1.3) * images[i] @ texts[j] - 0.7
            total += np.log1p(np.exp(-logit if i == j else logit))
    found = sigmoid_loss(encoder, torch.from_numpy(images), torch.from_numpy(texts))
    assert found.item() == pytest.approx(total / 5, rel=1e-6)  # open_clip sums in float32


def test_mixed_precision_changes_the_loss_little() -> None:
    text = load_text_tokenizer()
    encoder = new_semantic_encoder(TokenizerConfig.preset("tiny"), text, 0)
    images = torch.rand(6, 3, 32, 32, generator=torch.Generator().manual_seed(0)) * 2 - 1
    ids = text_ids(text, [f"picture {number}" for number in range(6)])
    losses = []
    for mixed in (False, True):
        with torch.autocast("cpu", torch.bfloat16, enabled=mixed):
            pair = embed_images(encoder, images), embed_texts(encoder, ids)
        loss = sigmoid_loss(encoder, *(embeddings.float() for embeddings in pair))
        loss.backward()
        assert all(p.grad is None or p.grad.isfinite().all() for p in encoder.parameters())
        losses.append(loss.item())
    assert losses[0] != losses[1] == pytest.approx(losses[0], rel=0.02)


@pytest.mark.chaos
def test_the_job_learns_which_caption_belongs_to_a_picture(trained: Spec, untrained: Spec) -> None:
    figures = read_manifest(trained.output).metadata
    assert figures["steps"] == 200
    assert figures["last"]["loss"] < 0.6 * figures["first"]["loss"]
    assert figures["retrieval_chance"] == 1 / figures["compared"] <= 1 / 15
    assert figures["retrieval"] > 4 * figures["retrieval_chance"]
    control = read_manifest(untrained.output).metadata
    assert control["retrieval"] < 3 * control["retrieval_chance"]
    assert {p.stem for p in (Path(trained.output) / "pictures").iterdir()} == {"loss", "nearest_captions"}


@pytest.mark.chaos
def test_a_killed_run_ends_at_the_same_bytes(make_spec: Any) -> None:
    whole, killed = make_spec("whole", steps=8), make_spec("killed", steps=8)
    expected = run(whole, SilentReporter())
    for step in (1, 4, 7):
        with pytest.raises(KilledError):
            run(killed, KillAt(step))
    cut_newest_checkpoint(killed.output)
    assert run(killed, SilentReporter()) == expected
    assert contents(killed, expected) == contents(whole, expected)


def test_the_order_of_drops_changes_nothing(
    make_spec: Any, few_scenes: Drop, filter_source: FilterSource
) -> None:
    drops = [few_scenes, filter_source(ScenesSource(count=20, seed=1))]
    manifests = [
        run(make_spec(name, folders, steps=2), SilentReporter())
        for name, folders in (("a", drops), ("b", drops[::-1]))
    ]
    assert manifests[0] == manifests[1]


def test_what_is_published_is_a_siglip2(make_spec: Any, few_scenes: Drop) -> None:
    trained = make_spec("run", steps=2, learning_rate=1e-2)
    run(trained, SilentReporter())
    encoder = load_encoder(trained.output)
    with model_folder(trained.output) as folder:
        theirs = Siglip2Model.from_pretrained(folder, use_safetensors=True).eval()
    text = load_text_tokenizer()
    pairs = read_pairs(find_captioned([few_scenes], 5).rows, 64, text)
    with torch.no_grad():
        assert torch.equal(
            embed_images(encoder.model, pairs.images([2])), embed_images(theirs, pairs.images([2]))
        )
        ids_BT = text_ids(text, pairs.captions[2:3])
        assert torch.equal(encoder.texts(pairs.captions[2:3]), embed_texts(theirs, ids_BT))
    assert encoder.scale == pytest.approx(theirs.logit_scale.exp().item())


def test_a_bucket_serves_as_a_folder(make_spec: Any, s3_root: str) -> None:
    local = make_spec("local", steps=2, checkpoint_every=1)
    remote = local.model_copy(update={"output": f"{s3_root}/semantic"})
    assert run(remote, SilentReporter()) == run(local, SilentReporter())
    texts = ["a red circle"]
    assert torch.equal(load_encoder(remote.output).texts(texts), load_encoder(local.output).texts(texts))


def folder_of_scenes(folder: Path, captions: list[str | None]) -> FolderSource:
    folder.mkdir()
    for number, caption in enumerate(captions):
        (folder / f"{number}.png").write_bytes(make_sample(7, number, 64).png)
        if caption is not None:
            (folder / f"{number}.txt").write_text(caption)
    return FolderSource(uri=str(folder))


def test_pictures_are_kept_or_rejected_for_a_reason(
    make_spec: Any, filter_source: FilterSource, tmp_path: Path
) -> None:
    captions = [None if number % 3 == 0 else f"scene {number}" for number in range(30)]
    drop = filter_source(folder_of_scenes(tmp_path / "pictures", captions))
    kept = kept_rows(read_catalogue(drop.filtered))
    captioned = [row["sample_id"] for row in kept.to_pylist() if row["caption"]]
    assert 15 < len(captioned) < len(kept)
    assert find_captioned([drop], 15).rows["sample_id"].to_pylist() == sorted(captioned)[:15]
    counts = run(make_spec("run", [drop], steps=1, pictures=15), SilentReporter()).counts
    assert (counts.total, counts.kept) == (len(kept), 8)
    assert counts.rejected == {
        "no_caption": len(kept) - len(captioned),
        "beyond_limit": len(captioned) - 15,
        "held_out": 7,
    }


def test_one_caption_for_all_is_one_line(make_spec: Any, filter_source: FilterSource, tmp_path: Path) -> None:
    drop = filter_source(folder_of_scenes(tmp_path / "pictures", ["a scene"] * 6))
    with pytest.raises(UserError, match="1 different captions are too few"):
        run(make_spec("run", [drop]), SilentReporter())


def test_a_patch_that_does_not_divide_the_side_is_one_line(make_spec: Any) -> None:
    with pytest.raises(UserError, match="40 pixels are not a multiple of the preset's patch size, 16"):
        run(make_spec("run", side=40), SilentReporter())


def test_an_unknown_preset_is_one_line(make_spec: Any) -> None:
    spec = make_spec("run")
    wrong = spec.settings.model_copy(update={"preset": "huge"})
    with pytest.raises(UserError, match="unknown tokenizer preset 'huge'"):
        run(spec.model_copy(update={"settings": wrong}), SilentReporter())


def test_a_loss_that_is_not_finite_stops_with_its_step(make_spec: Any) -> None:
    with pytest.raises(UserError, match="not finite at step"):
        run(make_spec("run", learning_rate=1e30, warmup_steps=0), SilentReporter())


def test_an_encoder_of_0_1_0_keeps_its_smaller_vocabulary_also_after_a_kill(
    make_spec: Any, tmp_path: Path
) -> None:
    text = without_added_markers(load_text_tokenizer())
    for preset in ("tiny", "scenes"):
        encoder = new_semantic_encoder(TokenizerConfig.preset(preset), text, 0)
        save_semantic_encoder(encoder, tmp_path / preset)
    spec = make_spec("run", steps=3, checkpoint_every=1, start_from=str(tmp_path / "tiny"))
    with pytest.raises(KilledError):
        run(spec, KillAt(2))
    run(spec, SilentReporter())
    assert load_encoder(spec.output).model.config.text_config.vocab_size == 1024
    with pytest.raises(UserError, match="of the recipe's preset and text tokenizer"):
        run(make_spec("other", start_from=str(tmp_path / "scenes")), SilentReporter())
