"""The hand-written backward passes of CPU training give what autograd gives for the plain functions."""

from __future__ import annotations

import copy

import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, make_model, text

from nextscale.model.scales import square
from nextscale.model.transformer.network.tiled_attention import LONGEST_TILED, tiles
from nextscale.model.transformer.sequence.layout import IGNORED, allowed, pack

LARGE = square([1, 3, 7, 9], cell=4)
DOCUMENTS = [
    [text(70, loss=False), image(LARGE), text(3)],
    [image(SMALL, loss=False), image(WIDE)],
    [text(1)],
]


def gradients(model, loss):
    learning = [parameter for parameter in model.parameters() if parameter.requires_grad]
    return torch.cat([found.flatten() for found in torch.autograd.grad(loss, learning)]).double()


def plain_gradients(model, batch):
    """In fp64, from the logits of all positions."""
    model = copy.deepcopy(model).double()
    logits_TV = model.logits(model.hidden(batch))
    losses_T = torch.nn.functional.cross_entropy(
        logits_TV, batch.targets_T, ignore_index=IGNORED, reduction="none"
    )
    return gradients(model, (losses_T * batch.weights_T).sum())


@pytest.mark.parametrize("changes", [{}, {"kv_heads": 6, "qk_norm": True}, {"kv_heads": 1}])
@pytest.mark.parametrize("checkpointing", [False, True])
def test_gradients_are_those_of_the_plain_functions(changes, checkpointing):
    model, batch = make_model(**changes), pack(DOCUMENTS, CONFIG, length=300)
    for name, parameter in model.named_parameters():
        if "norm" in name:
            parameter.data.normal_()
            parameter.requires_grad_(not checkpointing)
    model.model.set_checkpointing(checkpointing)
    found, expected = gradients(model, model(batch).loss_sum), plain_gradients(model, batch)
    assert (found - expected).norm() < 1e-5 * expected.norm()
    batch.step_T.copy_(torch.arange(300))  # a negative control: causal attention within scales
    assert (found - plain_gradients(model, batch)).norm() > 1e-2 * expected.norm()


def test_tiles_allow_what_the_rule_allows_and_skip_much_of_the_rest():
    batch = pack(DOCUMENTS, CONFIG)
    rule_TT = allowed(batch.document_T, batch.step_T)
    found_TT, computed = torch.zeros_like(rule_TT), 0
    for tile in tiles(batch):
        found_TT[tile.queries, tile.keys] = True
        computed += found_TT[tile.queries, tile.keys].numel()
        if tile.mask_q1q is not None:
            found_TT[tile.queries, tile.queries] = tile.mask_q1q[:, 0] == 0
    assert torch.equal(found_TT, rule_TT)
    assert computed < 0.8 * sum((stop - start) ** 2 for start, stop in batch.spans)


def test_long_documents_keep_no_probabilities():
    def saved_per_position(length):
        sizes = []
        with torch.autograd.graph.saved_tensors_hooks(lambda x: sizes.append(x.ndim == 3 and x.numel()), id):
            make_model(layers=1)(pack([[text(length)]], CONFIG))
        return sum(sizes) / length

    assert saved_per_position(LONGEST_TILED + 1) < saved_per_position(LONGEST_TILED) / 4


def test_hidden_states_have_the_same_bits_with_and_without_gradients():
    model, batch = make_model(), pack(DOCUMENTS, CONFIG)
    with torch.no_grad():
        expected_TE = model.hidden(batch)
    assert torch.equal(model.hidden(batch), expected_TE)
