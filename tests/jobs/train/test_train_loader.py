"""Packs become batches: every document in its place, captions dropped by a rule that never changes."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from nextscale.infra.errors import UserError
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.train.loader import PackLoader, PackOrder, drop_chance
from nextscale.model.prompts.sequences import to_parts
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.layout import ImagePart, PackedBatch, TextPart

CONFIG = TransformerConfig.preset("tiny", text_vocabulary=8192, codebook_size=64, codebook_width=40, end_id=0)


def loader(folder: str, dropout: float = 0.5, multiple: int | None = None, seed: int = 5) -> PackLoader:
    return PackLoader(PackReader([folder]), seed, CONFIG, dropout, 0.0, multiple)


def read(
    packs: PackLoader, step: int, packs_per_step: int = 2, world: int = 1, rank: int = 0
) -> list[PackedBatch]:
    order = PackOrder(len(packs.reader), packs_per_step, world, packs.seed)
    return [batch.packed for batch in packs.batches(order.slots(step, rank))]


def equal(a: PackedBatch, b: PackedBatch) -> bool:
    tensors = [k for k, v in vars(a).items() if isinstance(v, torch.Tensor)]
    return all(torch.equal(getattr(a, k), getattr(b, k)) for k in tensors)


def test_packs_of_all_files_are_read_by_number(packs_folder: str) -> None:
    reader = PackReader([packs_folder])
    assert len(reader) == 7
    ids = [[d.sample_id for d in reader[pack]] for pack in (6, 0, 4, 2)]
    assert ids == [[60], [0], [40, 41], [20, 21, 22]]


def test_documents_keep_their_ids_and_codes(packs_folder: str) -> None:
    reader = PackReader([packs_folder])
    document = reader[2][1]
    text, image = to_parts(document, reader.schedules(2))
    assert isinstance(text, TextPart)
    assert isinstance(image, ImagePart)
    np.testing.assert_array_equal(text.ids, document.segments[0].ids)
    np.testing.assert_array_equal(image.targets, document.segments[1].targets)
    np.testing.assert_array_equal(image.inputs, document.segments[1].inputs)
    assert image.schedule.tokens == 14


def test_dropping_a_caption_leaves_the_picture(packs_folder: str) -> None:
    reader = PackReader([packs_folder])
    document = reader[0][0]
    parts = to_parts(document, reader.schedules(0), drop=True)
    assert [type(part) for part in parts] == [ImagePart]
    assert [part.schedule.tokens for part in parts if isinstance(part, ImagePart)] == [14]


def test_the_share_of_dropped_captions_is_the_rate() -> None:
    chances = np.array([drop_chance(1, 0, i) for i in range(4000)])
    assert abs((chances < 0.1).mean() - 0.1) < 0.02
    again = np.array([drop_chance(1, 1, i) for i in range(4000)])
    assert abs(np.corrcoef(chances, again)[0, 1]) < 0.1  # other captions in the next epoch


def test_a_fresh_loader_reads_the_same_batches_from_any_step(packs_folder: str) -> None:
    straight = loader(packs_folder)
    found = [read(straight, step) for step in range(8)]
    for step in (5, 2, 7):
        resumed = read(loader(packs_folder), step)
        assert all(equal(a, b) for a, b in zip(found[step], resumed, strict=True))


def test_another_seed_reads_otherwise(packs_folder: str) -> None:
    a, b = (loader(packs_folder, dropout=0, seed=seed) for seed in (5, 6))
    pairs = [pair for step in range(4) for pair in zip(read(a, step), read(b, step), strict=True)]
    assert not all(equal(*pair) for pair in pairs)


def test_batches_are_padded_to_a_multiple_where_one_is_given(packs_folder: str) -> None:
    lengths = [len(batch.tokens_T) for step in range(4) for batch in read(loader(packs_folder), step)]
    padded = [
        len(batch.tokens_T) for step in range(4) for batch in read(loader(packs_folder, multiple=32), step)
    ]
    assert [-(-length // 32) * 32 for length in lengths] == padded
    assert len(set(padded)) > 1


def test_a_beginning_of_text_token_outlasts_the_caption_and_has_room(packs_folder: str) -> None:
    packs = replace(loader(packs_folder, dropout=1.0, multiple=1), config=replace(CONFIG, begin_id=7))
    for batch in read(packs, 0):
        assert {tuple(batch.tokens_T[start:][:2].tolist()) for start, _ in batch.spans} == {(7, CONFIG.boi)}


def test_processes_that_share_packs_unevenly_have_as_many_batches(packs_folder: str) -> None:
    """The spare one has weight 0, so the loss is that of the packs."""
    shares = [read(loader(packs_folder), 1, packs_per_step=4, world=3, rank=rank) for rank in range(3)]
    weights = [[float(batch.weights_T.sum()) > 0 for batch in batches] for batches in shares]
    assert weights == [[True, True], [True, False], [True, False]]


def test_a_file_that_is_gone_is_one_line(packs_folder: str, tmp_path: Path) -> None:
    folder = tmp_path / "packs"
    shutil.copytree(packs_folder, folder)
    reader = PackReader([str(folder)])
    (folder / "data" / "packs-00001.parquet").unlink()
    with pytest.raises(UserError, match="no such file"):
        reader[6]


@pytest.mark.parametrize(("dropout", "is_dropped"), [({"t2i": 1.0}, True), ({"edit": 1.0}, False)])
def test_a_mapping_drops_the_captions_of_its_families_only(packs_folder, dropout, is_dropped) -> None:
    (batch,) = read(loader(packs_folder, dropout), 0, packs_per_step=1)
    assert {bool(batch.tokens_T[start] == CONFIG.boi) for start, _ in batch.spans} == {is_dropped}
