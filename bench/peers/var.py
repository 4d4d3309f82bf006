"""VAR's own transformer (arXiv 2404.02905), from a checkout of FoundationVision/VAR, on our codes.

Shapes: B batch, N tokens of an image, V codebook rows, H W pixels.
"""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from pathlib import Path
from types import SimpleNamespace

import torch
from torch import Tensor
from torch.nn import functional

from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer
from peers.timed_training import Peer

DEPTH, WIDTH, HEADS = 3, 128, 2


class Var(Peer):
    """The transformer with the defaults and the initialisation of VAR's `build_vae_var`, in a small size."""

    batch_size, learning_rate = 16, 2e-3

    def __init__(
        self, checkout: Path, tokenizer: ImageTokenizer, schedule: ScaleSchedule, classes: int
    ) -> None:
        super().__init__()
        if not (checkout / "models" / "var.py").is_file():
            raise SystemExit(f"{checkout} has no models/var.py. Name a checkout of FoundationVision/VAR.")
        sys.path.append(str(checkout))
        from models.quant import VectorQuantizer2  # type: ignore[import-not-found]
        from models.var import VAR  # type: ignore[import-not-found]

        self.lengths = list(schedule.lengths)
        sides = tuple(height for height, _ in schedule.grids)
        codes, width = tokenizer.codebook().shape
        # Without its residual convolutions, VAR's quantizer sums the scales exactly as ours does.
        quantizer = VectorQuantizer2(codes, width, using_znorm=False, v_patch_nums=sides, quant_resi=0)
        quantizer.requires_grad_(False).embedding.weight.copy_(tokenizer.codebook())
        self.vae = SimpleNamespace(
            Cvae=width,
            vocab_size=codes,
            quantize=quantizer,
            fhat_to_img=lambda features: tokenizer.reconstruct(features, schedule).clamp(-1, 1),
        )
        with redirect_stdout(None):
            self.network = VAR(
                self.vae,
                num_classes=classes,
                depth=DEPTH,
                embed_dim=WIDTH,
                num_heads=HEADS,
                drop_path_rate=0.1 * DEPTH / 24,
                attn_l2_norm=True,
                patch_nums=sides,
            )
            self.network.init_weights(init_std=-1)

    def loss(self, codes_BN: Tensor, labels_B: Tensor) -> Tensor:
        """The cross-entropy of all codes."""
        inputs = self.vae.quantize.idxBl_to_var_input(torch.split(codes_BN, self.lengths, dim=1))
        return functional.cross_entropy(self.network(labels_B, inputs).flatten(0, 1), codes_BN.flatten())

    def sample(self, labels_B: Tensor, seed: int, guidance: float, temperature: float) -> Tensor:
        """Images [B, H, W] in bytes. VAR's guidance rises from 1 over the scales; `guidance` is its mean."""
        # VAR's sampler has no temperature of its own.
        with self.network.head.register_forward_hook(lambda _, __, logits_BNV: logits_BNV / temperature):
            images_B3HW: Tensor = self.network.autoregressive_infer_cfg(
                len(labels_B), labels_B, g_seed=seed, cfg=2 * (guidance - 1)
            )
        return (255 * images_B3HW.mean(dim=1)).round().to(torch.uint8)
