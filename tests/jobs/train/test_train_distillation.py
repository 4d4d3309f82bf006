"""Replay texts are learnt from the language model's distribution, and other documents from their tokens."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from tests.nextflow_inputs import write_language_model
from tests.pipelines.workspace.test_nextflow_recipe import IMAGES, SOURCES, fit

from nextscale.jobs.common.models.load import load_language_model
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.train.distillation import Teacher
from nextscale.jobs.train.loader import Batch
from nextscale.model.exports.text_loading import load_text
from nextscale.model.scales import square
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

WEIGHT = 3.0
SCHEDULE = square([1, 2], 8)
CODES = np.zeros(SCHEDULE.tokens, np.int64)
DOCUMENTS = [
    [TextPart([5, 6]), ImagePart(SCHEDULE, CODES, CODES)],
    [TextPart([7, 8, 9, 10])],
    [TextPart([11, 12], loss=False), TextPart([13, 14])],
]


@pytest.fixture
def models(tmp_path):
    """The language model, a model that has moved away from it but has the same head, and the teacher."""
    name = write_language_model(tmp_path)
    start, student = (load_language_model(name, load_text(name)) for _ in range(2))
    student.lm_head.requires_grad_(False)
    for weight in student.model.layers.parameters():
        weight.data += 0.1 * torch.randn_like(weight)
    return start, student, Teacher(Model(pretrained=name), WEIGHT, torch.device("cpu"), torch.float32)


def find_gradient(model, loss):
    return torch.cat(
        [one.flatten() for one in torch.autograd.grad(loss, list(model.model.layers.parameters()))]
    )


def test_the_gradient_is_that_of_the_cross_entropy_with_the_teachers_distribution(models):
    start, student, teacher = models
    packed = pack(DOCUMENTS, student.config, 32)
    (annotated,) = teacher.annotate([Batch(packed, ("t2i", "text", "text"), 0)])
    found = find_gradient(student, student(annotated).loss_sum)
    places = packed.supervised.places_P[packed.document_T[packed.supervised.places_P] > 0]
    wanted = start.lm_head(start.hidden(packed)[places]).softmax(-1).detach()
    logarithms = student.logits(student.hidden(packed)[places]).log_softmax(-1)[:, : wanted.shape[1]]
    loss = student(pack(DOCUMENTS[:1], student.config)).loss_sum - WEIGHT * (wanted * logarithms).sum()
    torch.testing.assert_close(found, find_gradient(student, loss), atol=1e-5, rtol=1e-3)
    sampled = student(replace(annotated, offsets_PO=None)).loss_sum
    assert sampled == student(annotated).loss_sum
    assert not torch.allclose(found, find_gradient(student, sampled), atol=1e-2)


def test_rows_that_learn_are_distilled_too(models, tmp_path):
    start, student, plain_teacher = models
    student.model.embed_tokens.requires_grad_(False)
    student.train_rows([10, 3])
    rows = [row for _, row in student.lm_head.iter_rows()]
    for row in rows:
        row.data += torch.randn_like(row)
    name, ids = write_language_model(tmp_path), student.lm_head.trained_ids
    teacher = Teacher(Model(pretrained=name), WEIGHT, torch.device("cpu"), torch.float32, ids)
    packed = pack(DOCUMENTS[1:], student.config)
    batches, places = [Batch(packed, ("text", "text"), 0)], packed.supervised.places_P

    def differentiate(loss):
        found = torch.autograd.grad(loss, [*rows, *student.model.layers.parameters()])
        return torch.cat([one.flatten() for one in found])

    wanted = start.lm_head(start.hidden(packed)[places]).softmax(-1).detach()
    logarithms = student.logits(student.hidden(packed)[places]).log_softmax(-1)[:, : wanted.shape[1]]
    exact = differentiate(-WEIGHT * (wanted * logarithms).sum())
    (annotated,) = teacher.annotate(batches)
    torch.testing.assert_close(differentiate(student(annotated).loss_sum), exact, atol=1e-4, rtol=1e-3)
    (as_frozen,) = plain_teacher.annotate(batches)
    as_frozen = replace(as_frozen, offsets_PO=torch.nn.functional.pad(as_frozen.offsets_PO, (0, len(ids))))
    assert not torch.allclose(differentiate(student(as_frozen).loss_sum), exact, atol=1e-2)


def test_a_pack_without_texts_is_unchanged(models):
    packed = pack(DOCUMENTS[:1], models[1].config)
    assert models[2].annotate([Batch(packed, ("t2i",), 0)])[0] is packed


@pytest.mark.parametrize("limit", [1, 1000])
def test_packs_that_share_a_pass_of_the_teacher_get_their_own_offsets(models, limit, monkeypatch):
    monkeypatch.setattr("nextscale.jobs.train.distillation.MAX_POSITIONS", limit)
    _, student, teacher = models
    batches = [
        Batch(pack(DOCUMENTS, student.config, 32), ("t2i", "text", "text"), 0),
        Batch(pack(DOCUMENTS[:1], student.config), ("t2i",), 0),
        Batch(pack(DOCUMENTS[::-1], student.config), ("text", "t2i", "t2i"), 0),
    ]
    found = teacher.annotate(batches)
    for batch, together in zip(batches, found, strict=True):
        (alone,) = teacher.annotate([batch])
        torch.testing.assert_close(together.offsets_PO, alone.offsets_PO)
        assert torch.equal(together.weights_T, alone.weights_T)
    assert not torch.allclose(found[0].offsets_PO, found[2].offsets_PO)


def test_only_replay_texts_are_distilled(tmp_path):
    replayed, own = (
        fit(tmp_path, IMAGES, *more).recipe for more in ([], [f"sources.text={SOURCES['text']}"])
    )
    assert [replayed.get_distillation(name) for name in replayed.stages] == [0, 3, 3, 3, 3]
    assert not any(map(own.get_distillation, own.stages))
