"""The benchmark of training steps compares two ways to the same loss."""

from __future__ import annotations

from argparse import Namespace
from dataclasses import replace

import torch

from bench.training import train_step as bench


@torch.no_grad()
def test_packed_and_padded_documents_have_the_same_loss() -> None:
    """Also in a pack that is longer than its documents, as on GPUs."""
    work = replace(
        bench.CPU, length=300, packs=1, caption=(3, 9), text=(5, 30), schedules=bench.CPU.schedules[:1]
    )
    options = Namespace(device="cpu", preset=None, layers=1)
    model = bench.build(bench.shape(work, options), options)
    (found,) = bench.fill(bench.documents(work), work.length)[:1]
    for length in (None, 384):
        batch = bench.pack(found, model.config, length, alpha=0.9)
        assert len(batch.spans) > 3
        packed, padded = model(batch), bench.padded_loss(model, batch)
        torch.testing.assert_close(packed.loss_sum, padded.loss_sum)
