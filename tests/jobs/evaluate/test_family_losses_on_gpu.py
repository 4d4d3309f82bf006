"""A GPU measures several held-out documents in one pack, and each keeps the loss that it has alone."""

import numpy as np
import pytest
from documents import SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.infra.notices import Notice
from nextscale.jobs.evaluate.families.held_out import Example
from nextscale.jobs.evaluate.families.losses import measure_documents, measure_targets
from nextscale.model.inference.overflow import retry_in_fp32

DOCUMENTS = [
    [text(4, loss=False), image(WIDE)],
    [image(SMALL, 1, loss=False), text(6, 1)],
    [image(SMALL, 2, loss=False), text(2, 2, loss=False), image(SMALL, 3)],
]
EXAMPLES = [Example(n, "t2i", frozenset(), parts, len(parts) - 1) for n, parts in enumerate(DOCUMENTS)]


@pytest.mark.parametrize("measure", [measure_documents, measure_targets])
def test_documents_that_share_a_pack_keep_their_losses(measure):
    model = make_model(layers=1)
    expected = measure(model, EXAMPLES)
    with pretend_gpu() as gpu:
        model.to("cuda")
        gpu.waits.clear()
        found = measure(model, EXAMPLES)
    assert gpu.waits.total() == 1
    assert np.allclose(found, expected, atol=1e-4)
    assert not np.allclose(found[::-1], expected, atol=1e-2)


def test_losses_that_overflow_in_fp16_are_measured_in_fp32():
    model = make_model(layers=1).half()
    model.model.norm.weight.data.fill_(60_000)
    with pytest.warns(Notice, match="now uses float32"):
        losses = retry_in_fp32(model, lambda: measure_targets(model, EXAMPLES))
    assert np.isfinite(losses).all()
