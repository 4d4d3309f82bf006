"""Define the dual-codebook tokenizer, which converts images to multi-scale token indices and back.

It follows the paper (2.1, 3.1) and TokenFlow.

Shapes: B batch, H W pixels, h w cells of the finest grid, N tokens of an image (all scales), C codebook
width, V codebook rows, S semantic width, D teacher width.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import torch
from safetensors.torch import save_model
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.autoencoder import NotFiniteError, build_networks, load_networks
from nextscale.model.tokenizer.branches import PixelDecoder, PixelEncoder, SemanticDecoder
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.quantizer import SharedQuantizer
from nextscale.model.tokenizer.vision import VisionTower, build_vision_tower
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE, load_weights


@dataclass(frozen=True)
class Correction:
    """The settings of self-correction, where the transformer reads noisy codes and predicts corrected ones.

    Each image is perturbed with `probability`. In a perturbed image, each token of every scale but the last
    takes, with probability `share`, one of its `top_k` nearest codes, chosen uniformly (paper 2.2, 3.2.1).
    """

    probability: float = 1.0
    share: float = 0.6
    top_k: int = 50

    def __post_init__(self) -> None:
        if not (0 <= self.probability <= 1 and 0 <= self.share <= 1 and self.top_k >= 1):
            raise ValueError(
                f"probability and share must lie in 0..1 and top_k must be 1 or more, got {self}"
            )


def draw_ranks(
    schedule: ScaleSchedule, correction: Correction, generators: Sequence[torch.Generator]
) -> Tensor:
    """Sample which of its nearest codes each token takes as a noisy input for self-correction training.

    Returns ranks [B, N], where 0 is the nearest code and 1 the second nearest. Each image uses only its own
    CPU generator, so that its codes are the same in every batch.
    """
    chances, ranks = [], []
    for generator in generators:
        chances.append(torch.rand(1 + schedule.tokens, generator=generator))  # the image's, then its tokens'
        ranks.append(torch.randint(correction.top_k, (schedule.tokens,), generator=generator))
    image_chance_B1, token_chance_BN = torch.stack(chances).tensor_split([1], dim=1)
    sampled_BN = (token_chance_BN < correction.share) & (image_chance_B1 < correction.probability)
    sampled_BN[:, schedule.starts[-1] :] = False
    return torch.where(sampled_BN, torch.stack(ranks), 0)


class ImageTokenizer(nn.Module):
    """The multi-scale VQ-VAE that encodes images to codebook indices and decodes indices to images.

    It has a pixel branch and a semantic branch, each with an encoder and a decoder, which share one index per
    token. With `semantic_width` 0, it has only the pixel branch.

    Images are [B, 3, H, W] in [-1, 1], with H and W given by the schedule. Every method raises ValueError,
    naming the shape, for images or indices that do not fit. Due to rounding, results for an image may depend
    on the batch size; for reproducible indices, always encode one image at a time on a CPU. Initialisation
    depends only on `config.seed`.

    `code_use` [V] counts how often training has chosen each code since dead codes were last revived.
    """

    code_use: Tensor
    pixel_encoder: PixelEncoder
    pixel_decoder: PixelDecoder
    """The CNN that decodes quantised pixel features to images.

    With `config.autoencoder`, this and `pixel_encoder` are the halves of a published autoencoder, which have
    the same interface but are never trained.
    """

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        self.config = config
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(config.seed)
            if config.autoencoder:
                self.pixel_encoder, self.pixel_decoder = build_networks(config.autoencoder)  # type: ignore[assignment]
            else:
                self.pixel_encoder, self.pixel_decoder = PixelEncoder(config), PixelDecoder(config)
            self.semantic_encoder: VisionTower | None = None
            self.semantic_projection: nn.Sequential | None = None
            self.semantic_decoder: SemanticDecoder | None = None
            if config.semantic_width:
                self.semantic_encoder = build_vision_tower(config)
                width = config.vision_width
                self.semantic_projection = nn.Sequential(
                    nn.Linear(width, width), nn.Tanh(), nn.Linear(width, config.semantic_width)
                )
                self.semantic_decoder = SemanticDecoder(config)
            self.quantizer = SharedQuantizer(config)
        self.register_buffer("code_use", torch.zeros(config.codebook_size, dtype=torch.int64))

    # Tokens -----------------------------------------------------------------------------------------

    def features(self, images_BCHW: Tensor) -> Tensor:
        """Run the encoders on images, and return unquantised [semantic | pixel] features [B, C, h, w]."""
        grid = (images_BCHW.shape[-2] // self.config.stride, images_BCHW.shape[-1] // self.config.stride)
        stride = self.config.cnn_stride
        pixel_BPhw = _run_network(self.pixel_encoder, resize(images_BCHW, grid[0] * stride, grid[1] * stride))
        if self.semantic_encoder is None or self.semantic_projection is None:
            return pixel_BPhw
        semantic_BNS = _run_network(
            self.semantic_projection, _run_network(self.semantic_encoder, images_BCHW)
        )
        semantic_BShw = semantic_BNS.transpose(1, 2).reshape(len(pixel_BPhw), -1, *grid)
        return torch.cat([semantic_BShw, pixel_BPhw], dim=1)

    def finite_features(self, images_BCHW: Tensor) -> Tensor:
        """Return the `features` of images that are to be encoded.

        Raises:
            NotFiniteError: the features are not finite, which the search for the nearest codes would miss.
        """
        features_BChw = self.features(images_BCHW)
        # An autoencoder checks its own latents, before they are cached.
        if not (self.config.autoencoder or features_BChw.isfinite().all()):
            raise NotFiniteError("the tokenizer's features are not finite")
        return features_BChw

    @torch.no_grad()
    def encode(self, images_BCHW: Tensor, schedule: ScaleSchedule) -> Tensor:
        """Encode images to int64 token indices [B, N], from coarse to fine, and row by row in a scale."""
        self.check(images_BCHW, schedule)
        quantized = self.quantizer(self.finite_features(images_BCHW), schedule.grids)
        return torch.cat(quantized.nearest, dim=1)

    @torch.no_grad()
    def encode_corrected(
        self,
        images_BCHW: Tensor,
        schedule: ScaleSchedule,
        correction: Correction,
        generators: Sequence[torch.Generator],
    ) -> tuple[Tensor, Tensor]:
        """Encode images for self-correction training, and return target and input indices [B, N] (paper 2.2).

        The inputs are sampled (see `Correction`) and subtracted from the residual, so later scales are
        quantised against them. A target is the code nearest to the residual at its position. The finest scale
        is never an input and is not sampled. `generators` holds one CPU generator per image.
        """
        self.check(images_BCHW, schedule)
        if len(generators) != len(images_BCHW):
            raise ValueError(f"{len(images_BCHW)} images need as many generators, got {len(generators)}")
        if correction.probability and correction.top_k > self.config.codebook_size:
            raise ValueError(
                f"top_k {correction.top_k} exceeds the codebook's {self.config.codebook_size} rows"
            )
        ranks_BN = draw_ranks(schedule, correction, generators)
        quantized = self.quantizer(self.finite_features(images_BCHW), schedule.grids, ranks_BN)
        return torch.cat(quantized.nearest, dim=1), torch.cat(quantized.chosen, dim=1)

    @torch.no_grad()
    def decode(
        self,
        indices_BN: Tensor,
        schedule: ScaleSchedule,
        scales: int | None = None,
        decoder: nn.Module | None = None,
    ) -> Tensor:
        """Decode token indices to images [B, 3, H, W] in [-1, 1], using only the first `scales` if given.

        `decoder` is a network to use instead of `pixel_decoder`, such as a `SmallDecoder`.

        Raises:
            NotFiniteError: some pixels are NaN, which would be saved as black.
        """
        images_BCHW = self.reconstruct(
            self._quantized_features(indices_BN, schedule, scales), schedule, decoder
        )
        if images_BCHW.isnan().any():
            raise NotFiniteError("the tokenizer decodes pixels that are not finite")
        return images_BCHW.clamp(-1, 1)

    def reconstruct(
        self, features_BChw: Tensor, schedule: ScaleSchedule, decoder: nn.Module | None = None
    ) -> Tensor:
        """Decode quantised features to images [B, 3, H, W], without clamping them to [-1, 1]."""
        images_BCHW = _run_network(
            decoder or self.pixel_decoder, features_BChw[:, self.config.semantic_width :]
        )
        return resize(images_BCHW, schedule.height, schedule.width)

    @torch.no_grad()
    def decode_semantics(
        self, indices_BN: Tensor, schedule: ScaleSchedule, scales: int | None = None
    ) -> Tensor:
        """Decode token indices to the teacher's features [B, h * w, D], from the first `scales` or all."""
        if self.semantic_decoder is None:
            raise ValueError("this tokenizer has no semantic branch")
        features_BChw = self._quantized_features(indices_BN, schedule, scales)
        return _run_network(self.semantic_decoder, features_BChw[:, : self.config.semantic_width])

    @torch.no_grad()
    def code_features(self, indices_BN: Tensor, schedule: ScaleSchedule, scales: int | None = None) -> Tensor:
        """Return the features [B, C + D, h, w] on which a diffusion decoder is conditioned (paper 2.3).

        They are the semantic and pixel embeddings summed over all scales, or over the first `scales`,
        followed by the decoded semantic features. The latter have unit length, since training determines only
        their direction. D is 0 without a semantic branch.
        """
        embeddings_BChw = self._quantized_features(indices_BN, schedule, scales)
        if self.semantic_decoder is None:
            return embeddings_BChw
        decoded_BND = functional.normalize(self.decode_semantics(indices_BN, schedule, scales), dim=-1)
        decoded_BDhw = decoded_BND.mT.reshape(len(decoded_BND), -1, *schedule.grids[-1])
        return torch.cat([embeddings_BChw, decoded_BDhw], dim=1)

    @torch.no_grad()
    def codebook(self) -> Tensor:
        """Return the codebook [V, C] of [semantic | pixel] rows, normalised if `unit_codes` is set."""
        return self.quantizer.codebook()

    def check(self, images_BCHW: Tensor, schedule: ScaleSchedule) -> None:
        """Raise ValueError unless the schedule fits this tokenizer and the images fit the schedule."""
        self._check_schedule(schedule)
        shape = tuple(images_BCHW.shape)
        if len(shape) != 4 or shape[0] < 1 or shape[1] != 3 or not images_BCHW.is_floating_point():
            raise ValueError(
                f"images must be floats [batch, 3, height, width], got {shape} of {images_BCHW.dtype}"
            )
        if shape[2:] != (schedule.height, schedule.width):
            raise ValueError(
                f"images {shape} do not fit schedule {schedule.name}: it needs "
                f"{schedule.height}x{schedule.width} pixels, multiples of the stride {schedule.cell}"
            )
        if not torch.isfinite(images_BCHW).all():
            raise ValueError(f"images {shape} contain NaN or infinite values")

    def _quantized_features(
        self, indices_BN: Tensor, schedule: ScaleSchedule, scales: int | None = None
    ) -> Tensor:
        self._check_schedule(schedule)
        shape, codes = tuple(indices_BN.shape), self.config.codebook_size
        if len(shape) != 2 or shape[0] < 1 or shape[1] != schedule.tokens or indices_BN.dtype != torch.int64:
            raise ValueError(
                f"indices of schedule {schedule.name} must be int64 [batch, {schedule.tokens}], "
                f"got {shape} of {indices_BN.dtype}"
            )
        if ((indices_BN < 0) | (indices_BN >= codes)).any():
            raise ValueError(f"indices {shape} point outside the codebook of {codes} rows")
        return self.quantizer.features(indices_BN, schedule.grids, scales)

    def _check_schedule(self, schedule: ScaleSchedule) -> None:
        if schedule.cell != self.config.stride:
            raise ValueError(
                f"schedule {schedule.name} has cells of {schedule.cell} pixels, "
                f"but the tokenizer has a stride of {self.config.stride}"
            )

    # Files ------------------------------------------------------------------------------------------

    def save_pretrained(self, folder: str | Path) -> None:
        """Write the tokenizer's `config.json` and `model.safetensors` into a new or existing folder."""
        path = Path(folder)
        path.mkdir(parents=True, exist_ok=True)
        self.config.save(path)
        save_model(self._module_to_store(), str(path / WEIGHTS_FILE))

    def _module_to_store(self) -> nn.Module:
        """Return the module to save or load: the tokenizer, or its quantiser if the CNNs are on the hub."""
        return nn.ModuleDict({"quantizer": self.quantizer}) if self.config.autoencoder_weights else self

    @classmethod
    def from_pretrained(
        cls, folder: str | Path, device: str | torch.device = "cpu", dtype: torch.dtype = torch.float32
    ) -> Self:
        """Load a tokenizer written by `save_pretrained`, ready to encode (in evaluation mode).

        `dtype` applies to the networks. The quantiser, and all images and features, stay in fp32. If the
        tokenizer uses a published autoencoder, that is downloaded unless it is cached.

        Raises:
            ValueError: the files are damaged or not a tokenizer's, or weights are missing, unknown, of the
                wrong shape or not finite. The message names the first such weight.
        """
        path = Path(folder)
        with init_on_meta():
            tokenizer = cls(TokenizerConfig.load(path))
        load_weights(tokenizer._module_to_store(), path, device, dtype, exact=[tokenizer.quantizer])
        if name := tokenizer.config.autoencoder_weights:
            load_networks(tokenizer, name, device, dtype)
            allocate(tokenizer, device)
            tokenizer.code_use.zero_()
        # Finding the extremes is much faster than checking each value. One check is one wait for a GPU.
        extremes = {name: value.aminmax() for name, value in tokenizer.state_dict().items()}
        is_finite = torch.stack([one for pair in extremes.values() for one in pair]).view(-1, 2).isfinite()
        if not is_finite.all():
            broken = [name for name, pair in zip(extremes, is_finite.tolist(), strict=True) if not all(pair)]
            raise ValueError(f"{path / WEIGHTS_FILE}: {broken[0]} contains NaN or infinite values")
        return tokenizer.eval()


def _run_network(network: nn.Module, inputs: Tensor) -> Tensor:
    """Run a network. If its weights are in half precision, cast the input to match and the result to fp32."""
    dtype = next(network.parameters()).dtype
    converts = dtype.itemsize == 2 and dtype != inputs.dtype
    result: Tensor = network(inputs.to(dtype)).float() if converts else network(inputs)
    return result


def resize(images_BCHW: Tensor, height: int, width: int) -> Tensor:
    """Resize images bicubically to `height` x `width`, unless they already have that size.

    For example, SigLIP's 384 pixels make 27 patches, for which the CNN needs 27 x 16 pixels.
    """
    if images_BCHW.shape[-2:] == (height, width):
        return images_BCHW
    return functional.interpolate(images_BCHW, size=(height, width), mode="bicubic")
