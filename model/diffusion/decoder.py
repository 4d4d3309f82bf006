"""Define the diffusion decoder: a diffusion model conditioned on the tokenizer's codes (paper 2.3, Figure 6).

Shapes: B batch, H W pixels, h w cells of the finest grid, F features of a cell's codes, L channels and y x
cells of the latents, Z channels of the condition, N tokens of an image.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self

import psutil
import torch
from pydantic import TypeAdapter
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import Tensor, nn
from torch.nn import functional

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import raise_unless_check_is_off
from nextscale.model.devices import compute_dtype, mixed_precision
from nextscale.model.diffusion.backbones import CONDITION_WIDTH, build_backbone
from nextscale.model.diffusion.published import WHERE
from nextscale.model.diffusion.settings import BackboneSettings, Denoising
from nextscale.model.exports.folders import FOLDERS, ModelFolders
from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE

DROPOUT = 0.1
"""The probability of dropping a training image's codes and, independently, of dropping its caption."""

_CONFIG = "config.json"
_CONTAINER_MEMORY = Path("/sys/fs/cgroup/memory.max")


@dataclass(frozen=True)
class DecoderConfig:
    """The dimensions that tie a diffusion decoder to its image tokenizer."""

    features: int
    """The number of channels of `ImageTokenizer.code_features`."""
    cell: int
    """The side of one cell of the finest code grid, in pixels of the tokenizer's output."""
    upscale: int
    """The ratio of the decoder's output side to the tokenizer's output side: 1 or 2."""


class DiffusionDecoder(nn.Module):
    """A diffusion model that generates images from `ImageTokenizer.code_features` and captions.

    New weights are initialised from torch's global random generator.

    Args:
        device: the type of device that the decoder will be moved to.
        frozen: the dtype of the large frozen networks. The default is the dtype that the device computes in.

    Raises:
        UserError: the backbone is incomplete, or has an unsupported shape.
    """

    def __init__(
        self,
        backbone: BackboneSettings,
        config: DecoderConfig,
        device: str = "cpu",
        frozen: torch.dtype | None = None,
    ) -> None:
        super().__init__()
        self.backbone = build_backbone(backbone, frozen or compute_dtype(torch.device(device)))
        self._sampling_dtype = frozen
        self.config, upscale = config, config.upscale
        # If a code cell covers several latent cells, each of them gets its own projection.
        side = max(1, round(config.cell / self.backbone.autoencoder.stride))
        linear = nn.Conv2d(config.features, side**2 * CONDITION_WIDTH, 1)
        self.project = nn.Sequential(linear, nn.PixelShuffle(side))
        self.expand: nn.Module | None = None
        if upscale > 1:
            last = nn.Conv2d(4 * CONDITION_WIDTH, upscale**2 * CONDITION_WIDTH, 1, bias=False)
            # With zero weights each cell is only repeated at first, which the backbone can already handle.
            nn.init.zeros_(last.weight)
            first = nn.Conv2d(CONDITION_WIDTH, 4 * CONDITION_WIDTH, 1)
            self.expand = nn.Sequential(first, nn.GELU(), last, nn.PixelShuffle(upscale))
        # Stay in eval mode even in training, because the backbone's dropout would use the global random
        # generator.
        self.eval()

    def condition(self, features_BFhw: Tensor, cells: Sequence[int]) -> Tensor:
        """Project code features to the backbone's condition [B, Z, y, x], where `cells` is (y, x)."""
        condition_BZhw = self.project(features_BFhw)
        if self.expand is not None:
            repeated = functional.interpolate(condition_BZhw, scale_factor=self.config.upscale)
            condition_BZhw = repeated + self.expand(condition_BZhw)
        condition_BZyx: Tensor = functional.interpolate(condition_BZhw, tuple(cells), mode="nearest-exact")
        return condition_BZyx

    def forward(
        self, images_B3HW: Tensor, features_BFhw: Tensor, captions: Sequence[str], seeds: Sequence[int]
    ) -> Tensor:
        """Return the diffusion loss [B] of each image, which is the only training loss (paper 3.3).

        An image's noise, timestep and dropout depend only on its seed, not on the batch or the device.
        """
        device, backbone = images_B3HW.device, self.backbone
        clean_BLyx = backbone.autoencoder.encode(images_B3HW)
        generators = [torch.Generator().manual_seed(seed) for seed in seeds]
        noise_BLyx = torch.stack([torch.randn(clean_BLyx.shape[1:], generator=one) for one in generators])
        draws_B, of_codes_B, of_text_B = torch.stack([torch.rand(3, generator=one) for one in generators]).T
        noisy_BLyx, times_B, target_BLyx = backbone.corrupt(
            clean_BLyx, noise_BLyx.to(device), draws_B.to(device)
        )
        kept = [caption if draw >= DROPOUT else "" for caption, draw in zip(captions, of_text_B, strict=True)]
        with mixed_precision(device):
            condition_BZyx = self.condition(features_BFhw, clean_BLyx.shape[2:])
            condition_BZyx = condition_BZyx * (of_codes_B >= DROPOUT).to(device)[:, None, None, None]
            output_BLyx = backbone.predict(noisy_BLyx, times_B, condition_BZyx, backbone.read(kept))
        return (output_BLyx.float() - target_BLyx).square().mean(dim=(1, 2, 3))

    @torch.no_grad()
    def draw(
        self, features_1Fhw: Tensor, schedule: ScaleSchedule, caption: str, seed: int, sampling: Denoising
    ) -> Tensor:
        """Generate an image [1, 3, H, W] in [-1, 1] from code features and a caption, by denoising.

        The image is `upscale` times as wide and as high as the schedule's size.

        Raises:
            UserError: the backbone cannot generate that size, or the result is not finite.
        """
        device, backbone = features_1Fhw.device, self.backbone
        cells = self.latent_cells(schedule)
        generator = torch.Generator().manual_seed(seed)
        latents_1Lyx = torch.randn(1, backbone.autoencoder.channels, *cells, generator=generator).to(device)
        sampler = backbone.sampler(sampling.steps, cells[0] * cells[1])
        with mixed_precision(device, self._sampling_dtype):
            condition_1Zyx = self.condition(features_1Fhw, cells)
            inputs = [(condition_1Zyx, caption), (condition_1Zyx, ""), (torch.zeros_like(condition_1Zyx), "")]
            guided = zip(sampling.weights, inputs, strict=True)
            passes = [(weight, given, backbone.read([text])) for weight, (given, text) in guided if weight]
        for time in sampler.timesteps:
            with mixed_precision(device, self._sampling_dtype):
                output_1Lyx = sum(
                    weight * backbone.predict(latents_1Lyx, time[None].to(device), condition, text).float()
                    for weight, condition, text in passes
                )
            latents_1Lyx = sampler.step(output_1Lyx, time, latents_1Lyx).prev_sample
        image_13HW = backbone.autoencoder.decode(latents_1Lyx)
        if image_13HW.isnan().any():  # NaN would silently be saved as a black image
            raise UserError(
                "the image has NaN or infinite values",
                "diffusion decoder",
                "Use less guidance, or train it again",
            )
        return image_13HW

    def latent_cells(self, schedule: ScaleSchedule) -> tuple[int, int]:
        """Return the number of rows and columns of the latents for images of this schedule.

        Raises:
            UserError: the sides of the output image are not multiples of a latent cell's side.
        """
        stride = self.backbone.autoencoder.stride
        height, width = self.config.upscale * schedule.height, self.config.upscale * schedule.width
        if height % stride or width % stride:
            what = f"its image sides must be multiples of {stride}, so it cannot generate {width}x{height}"
            raise UserError(what, WHERE, "Use another level")
        return height // stride, width // stride

    def learning(self) -> dict[str, nn.Parameter]:
        """Return the trainable parameters by name. Only these are saved."""
        return {name: weight for name, weight in self.named_parameters() if weight.requires_grad}

    def restore(self, weights: Mapping[str, Tensor]) -> None:
        """Load the trainable parameters from a mapping of tensors, ignoring its other entries.

        Raises:
            ValueError: a parameter is missing or has the wrong shape.
        """
        for name, weight in self.learning().items():
            found = weights.get(name)
            if found is None or found.shape != weight.shape:
                raise ValueError(f"{name} is missing or has the wrong shape")
            weight.data.copy_(found)

    def save(self, folder: str | Path) -> None:
        """Write `config.json` and the trainable parameters into a folder."""
        Path(folder, _CONFIG).write_text(json.dumps(asdict(self.config), indent=2) + "\n", encoding="utf-8")
        save_file(
            {n: w.detach().contiguous() for n, w in self.learning().items()}, Path(folder, WEIGHTS_FILE)
        )

    @classmethod
    def load(
        cls, name: str, backbone: BackboneSettings, device: str = "cpu", folders: ModelFolders = FOLDERS
    ) -> Self:
        """Load a trained decoder from a folder, or from any other name that `folders` opens.

        Raises:
            UserError: the decoder is damaged, was trained on another backbone, or does not fit in memory.
        """
        with folders.open(name) as folder:
            try:
                config = TypeAdapter(DecoderConfig).validate_json(Path(folder, _CONFIG).read_bytes())
                frozen = _choose_sampling_dtype(outline(backbone, config, device), torch.device(device))
                require_memory(outline(backbone, config, device, frozen), torch.device(device), trains=False)
                decoder = cls(backbone, config, device, frozen)
                with explain_lfs_pointers(folder):
                    decoder.restore(load_file(Path(folder, WEIGHTS_FILE)))
            except (OSError, ValueError, SafetensorError) as error:
                fix = "Use the backbone that it was trained on, or train or export it again"
                raise UserError(f"the diffusion decoder cannot be read ({error})", name, fix) from error
        return decoder.to(device)


def outline(
    backbone: BackboneSettings, config: DecoderConfig, device: str = "cpu", frozen: torch.dtype | None = None
) -> DiffusionDecoder:
    """Build a decoder on the `meta` device, without weights, to find problems with a backbone quickly."""
    with torch.device("meta"):
        return DiffusionDecoder(backbone, config, device, frozen)


def require_memory(decoder: DiffusionDecoder, device: torch.device, *, trains: bool, copies: int = 1) -> None:
    """Check that a decoder's weights fit in the free memory of a device.

    If `trains` is set, the gradients and the optimizer state are counted too.

    Raises:
        UserError: they do not fit. The message says how much memory is needed, and how to try anyway.
    """
    needed = copies * sum(
        weight.nbytes * (4 if trains and weight.requires_grad else 1) for weight in decoder.parameters()
    )
    if needed > (there := _memory(device)):
        place = "the GPU" if device.type == "cuda" else "this machine"
        what = f"{'training' if trains else 'generating with'} it takes more than {needed / 2**30:.1f} GiB"
        fix = "Use a larger GPU or a smaller backbone"
        raise_unless_check_is_off(UserError(f"{what}, and {place} has {there / 2**30:.1f} free", WHERE, fix))


def _choose_sampling_dtype(decoder: DiffusionDecoder, device: torch.device) -> torch.dtype:
    """Return the device's dtype for a decoder, or bf16 if its weights would take half of a GPU's memory.

    An old GPU only emulates bf16, but a large backbone would not fit it in fp32.
    """
    is_large = device.type == "cuda" and 2 * sum(one.nbytes for one in decoder.parameters()) > _memory(device)
    return torch.bfloat16 if is_large else compute_dtype(device)


def _memory(device: torch.device) -> int:
    if device.type == "cuda":
        return torch.cuda.mem_get_info(device)[0]
    limit = _CONTAINER_MEMORY.read_text().strip() if _CONTAINER_MEMORY.exists() else ""
    free: int = psutil.virtual_memory().available
    return min(free, int(limit)) if limit.isdecimal() else free
