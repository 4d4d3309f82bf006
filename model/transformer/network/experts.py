"""Implement mixture-of-experts feed-forward layers (paper 7): more weights for the same compute.

The channels of the dense layer are cut into `active_experts` slices. Each slice has several experts, and a
router chooses one of them for every position (grouped experts, arXiv 2505.21411). Experts take any number of
positions, so no position is dropped, and none depends on the others in its batch.

Shapes: T positions, E hidden width, L layers, K slices, A experts of a slice, X = K * A experts, I channels
of the dense layer, W = I / K of an expert, R = T * K choices.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn

from nextscale.model.autocast import suspend_autocast
from nextscale.model.transformer.config import TransformerConfig

BALANCE_WEIGHT = 0.1
"""The weight of the load-balancing loss, which is averaged over all layers.

Switch Transformer (arXiv 2101.03961, 2.2) gives each layer 0.01. With that weight for all layers together,
one expert of a slice took nearly every position early in small trainings.
"""

_INITIAL_STD = 0.02


class Experts(nn.Module):
    """A mixture-of-experts feed-forward layer: a router (`gate`) and SwiGLU experts.

    The experts use the grouped matrix products of transformers.
    """

    def __init__(self, config: TransformerConfig) -> None:
        # Importing these takes seconds, which dense models should not spend.
        from transformers.models.qwen2_moe.modeling_qwen2_moe import Qwen2MoeConfig, Qwen2MoeExperts

        super().__init__()
        self.slices = config.active_experts
        self.gate = nn.Linear(config.hidden, config.experts, bias=False)
        sizes = Qwen2MoeConfig(
            hidden_size=config.hidden,
            num_experts=config.experts,
            moe_intermediate_size=config.intermediate // self.slices,
            experts_implementation="grouped_mm",
        )
        self.experts = Qwen2MoeExperts(sizes)
        for weight in self.parameters():
            nn.init.normal_(weight, std=_INITIAL_STD)

    def forward(self, x_TE: Tensor) -> tuple[Tensor, Tensor]:
        """Run each position's experts, and return the output [T, E] and router probabilities [T, K, A].

        The probabilities are in fp32.
        """
        # In bf16, close scores would be equal, and the first expert would win them all.
        with suspend_autocast(x_TE):
            scores_TX = x_TE.float() @ self.gate.weight.float().T
        routing_TKA = scores_TX.view(len(x_TE), self.slices, -1).softmax(2)
        best_TK, choice_TK = routing_TKA.max(2)
        chosen_TK = choice_TK + routing_TKA.shape[2] * torch.arange(self.slices, device=x_TE.device)
        weights_TK = best_TK / best_TK.mean(1, keepdim=True)
        # Make one row per choice. transformers would repeat rows by indexing, whose gradient is not
        # deterministic with several threads.
        rows_RE = x_TE[:, None].expand(-1, self.slices, -1).flatten(0, 1)
        inputs = rows_RE, chosen_TK.view(-1, 1), weights_TK.view(-1, 1).to(x_TE.dtype)
        if self.gate.weight.dtype == x_TE.dtype:
            results_RE = self.experts(*inputs)
        else:  # Autocast does not cover grouped products, which would compute in the weights' fp32.
            cast = {name: weight.to(x_TE.dtype) for name, weight in self.experts.named_parameters()}
            results_RE = torch.func.functional_call(self.experts, cast, inputs)
        result_TE = results_RE.unflatten(0, (-1, self.slices)).sum(1)
        # With a frozen router, the balance loss would distort the layer's inputs instead.
        return result_TE, routing_TKA if self.gate.weight.requires_grad else routing_TKA.detach()


def balance(routing_LTKA: Tensor) -> tuple[Tensor, Tensor]:
    """Return a pack's load-balancing loss, and the number of positions routed to each expert, [L, X].

    The loss is that of Switch Transformer (eq. 4), averaged over layers and slices. It is 1 for even loads
    and at most A.

    Args:
        routing_LTKA: the routers' probabilities at the pack's positions, without its padding.
    """
    _, positions, _, choices = routing_LTKA.shape
    experts_A = torch.arange(choices, device=routing_LTKA.device)
    loads_LKA = (routing_LTKA.argmax(3, keepdim=True) == experts_A).sum(1)
    return choices * (loads_LKA / positions * routing_LTKA.mean(1)).sum(2).mean(), loads_LKA.flatten(1)


def load_figures(loads_LX: Tensor) -> dict[str, float]:
    """Return the loads of the busiest and the idlest expert of all layers, relative to an even load."""
    relative_LX = loads_LX / loads_LX.double().mean()
    return {"experts/busiest": float(relative_LX.max()), "experts/idlest": float(relative_LX.min())}


@torch.no_grad()
def upcycled(dense: nn.Module, config: TransformerConfig, generator: torch.Generator) -> dict[str, Tensor]:
    """Return a state dict for `Experts` that computes the same function as a dense feed-forward layer.

    The experts of a slice are copies of that slice of the dense layer. All slices get the same random router,
    so that the experts of a position have the weight 1, whichever they are (after arXiv 2410.07524).
    """
    slices, choices = config.active_experts, config.experts // config.active_experts
    gate_IE, up_IE, down_EI = (dense.get_parameter(f"{name}_proj.weight") for name in ("gate", "up", "down"))
    gate_KWE, up_KWE, down_KWE = (x.view(slices, -1, config.hidden) for x in (gate_IE, up_IE, down_EI.T))
    router_AE = torch.randn(choices, config.hidden, generator=generator) * _INITIAL_STD
    return {
        "gate.weight": router_AE.repeat(slices, 1).to(gate_IE),
        "experts.gate_up_proj": torch.cat([gate_KWE, up_KWE], 1).repeat_interleave(choices, 0),
        "experts.down_proj": down_KWE.mT.repeat_interleave(choices, 0).contiguous(),
    }
