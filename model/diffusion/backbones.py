"""Wrap the diffusion models that a decoder builds on, UNets and FLUX's transformer, in one interface.

Each backbone gets a second input next to the noisy latents, called the condition. The layer that adds it is
initialised to zero, so at first a backbone computes exactly what the pretrained model does. The text branch
sees only the caption (paper 3.3).

Shapes: B batch, H W pixels, L channels and y x cells of the latents, N = y x tokens, Z channels of the
condition, T text positions.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional
from transformers import CLIPTextConfig, CLIPTextModel, T5EncoderModel

from nextscale.model.diffusion.published import Published, diffusers, peft
from nextscale.model.diffusion.settings import BackboneSettings, Flux, Small
from nextscale.model.semantic import CONTEXT, text_ids
from nextscale.model.text import load_text_tokenizer

CONDITION_WIDTH = 128

Text = dict[str, Tensor]
"""Encoded captions, as keyword arguments for a backbone's denoising network."""


def build_backbone(settings: BackboneSettings, frozen: torch.dtype = torch.float32) -> Backbone:
    """Build the backbone that the settings describe, with its pretrained weights if it has any.

    On torch's `meta` device, no weights are read.

    Args:
        frozen: the dtype of the large networks that are not trained.

    Raises:
        UserError: a component of the pretrained model is missing, or has an unsupported shape.
    """
    if isinstance(settings, Small):
        return _small()
    published = Published(settings)
    if isinstance(settings, Flux):
        return FluxBackbone(published, settings.lora_rank, frozen)
    unet, text = published.model(diffusers.UNet2DConditionModel, "unet"), _Clip(published, frozen)
    autoencoder = Autoencoder(published.model(diffusers.AutoencoderKL, "vae"), patch=1)
    published.require_equal("unet's in_channels", unet.config.in_channels, autoencoder.channels)
    published.require_equal("unet's out_channels", unet.config.out_channels, autoencoder.channels)
    published.require_equal("unet's cross_attention_dim", unet.config.cross_attention_dim, text.width)
    for name in ("num_class_embeds", "class_embed_type", "addition_embed_type", "time_cond_proj_dim"):
        # Each of these settings would make the UNet expect an input that we do not have.
        published.require_equal(f"unet's {name}", unet.config[name], None)
    # DDIM clips its samples by default, which ruins latents. The configurations of other schedulers do not
    # have this setting, so turn it off here.
    schedule = published.schedule("beta_schedule") | {"clip_sample": False}
    return UnetBackbone(unet, autoencoder, text, schedule)


class Autoencoder(nn.Module):
    """A frozen converter between images and latents of about unit variance.

    It applies a VAE, if there is one, and then folds each square patch into the channels.
    """

    def __init__(self, vae: Any | None, patch: int) -> None:
        super().__init__()
        self.vae, self._patch = vae, patch
        self.channels: int = (vae.config.latent_channels if vae else 3) * patch**2
        self.stride: int = (2 ** (len(vae.config.block_out_channels) - 1) if vae else 1) * patch
        """The number of image pixels along each side of one latent cell."""
        self._shift = (vae and vae.config.shift_factor) or 0.0
        self.requires_grad_(False)

    def encode(self, images_B3HW: Tensor) -> Tensor:
        """Encode images with values in [-1, 1] to latents [B, L, y, x]."""
        if self.vae:
            means = self.vae.encode(images_B3HW).latent_dist.mode()
            images_B3HW = (means - self._shift) * self.vae.config.scaling_factor
        return functional.pixel_unshuffle(images_B3HW, self._patch)

    def decode(self, latents_BLyx: Tensor) -> Tensor:
        """Decode latents to images [B, 3, H, W] with values in [-1, 1]."""
        found = functional.pixel_shuffle(latents_BLyx, self._patch)
        if self.vae:
            found = self.vae.decode(found / self.vae.config.scaling_factor + self._shift).sample
        return found.clamp(-1, 1)


class Backbone(nn.Module, ABC):
    """A diffusion model: a denoising network with its autoencoder, text encoders and noise schedule."""

    network: Any
    autoencoder: Autoencoder

    @abstractmethod
    def read(self, captions: Sequence[str]) -> Text:
        """Encode captions as the text inputs of the denoising network. Long captions are truncated."""

    @abstractmethod
    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """Run the denoising network, and return its prediction [B, L, y, x].

        The prediction is the noise, the velocity or the clean latents, depending on the noise schedule.
        """

    @abstractmethod
    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """Add noise to clean latents, and return the noisy latents, their timesteps and the training target.

        The timesteps are derived from `draws_B`, which holds uniform random numbers in [0, 1).
        """

    @abstractmethod
    def sampler(self, steps: int, cells: int, /) -> Any:
        """Return a diffusers scheduler, set up to denoise latents of `cells` cells in `steps` steps."""


class Widened(nn.Module):
    """A pretrained input layer that is extended to more input channels, as the sum of two layers.

    A single wider matrix would sum in a different order, and so round differently from the pretrained model.
    """

    def __init__(self, published: nn.Module, added: nn.Module, axis: int) -> None:
        super().__init__()
        self.published, self.added, self._axis = published, added, axis

    def forward(self, both: Tensor) -> Tensor:
        """Apply the pretrained layer to the latents and the new layer to the condition, and add the results.

        `both` is the latents and the condition, concatenated along the channel axis.
        """
        latents, condition = both.tensor_split([-CONDITION_WIDTH], self._axis)
        result: Tensor = self.published(latents.contiguous()) + self.added(condition)
        return result


class UnetBackbone(Backbone):
    """A UNet backbone whose weights are all trained, with a DDPM noise schedule. It samples with DDIM."""

    def __init__(
        self, unet: Any, autoencoder: Autoencoder, text: nn.Module, schedule: dict[str, Any]
    ) -> None:
        super().__init__()
        first = unet.conv_in
        added = nn.Conv2d(CONDITION_WIDTH, first.out_channels, first.kernel_size, padding="same", bias=False)
        nn.init.zeros_(added.weight)
        unet.conv_in = Widened(first, added, axis=1)
        self.network, self.autoencoder, self.text = unet, autoencoder, text
        self._schedule = schedule
        with torch.device("cpu"):
            self._noising = diffusers.DDPMScheduler.from_config(schedule)

    def read(self, captions: Sequence[str]) -> Text:
        """Encode captions as the last hidden states of CLIP's text encoder."""
        return {"encoder_hidden_states": self.text(captions).last_hidden_state}

    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """Run the UNet, with the condition as extra input channels of its first convolution."""
        output_BLyx: Tensor = self.network(torch.cat([noisy_BLyx, condition_BZyx], 1), times_B, **text).sample
        return output_BLyx

    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """Add DDPM noise at uniformly distributed timesteps. Return noisy latents, timesteps and targets."""
        config = self._noising.config
        times_B = (draws_B * config.num_train_timesteps).long()
        targets = {
            "epsilon": noise_BLyx,
            "sample": clean_BLyx,
            "v_prediction": self._noising.get_velocity(clean_BLyx, noise_BLyx, times_B),
        }
        noisy_BLyx = self._noising.add_noise(clean_BLyx, noise_BLyx, times_B)
        return noisy_BLyx, times_B, targets[config.prediction_type]

    def sampler(self, steps: int, _cells: int, /) -> Any:
        """Return a DDIM scheduler that starts at the last timestep (pure noise), however few the steps."""
        sampler = diffusers.DDIMScheduler.from_config(self._schedule, timestep_spacing="trailing")
        sampler.set_timesteps(steps)
        # For some step counts, such as 61, rounding adds a spurious timestep of -1.
        sampler.timesteps = sampler.timesteps[:steps]
        return sampler


class FluxBackbone(Backbone):
    """A backbone of FLUX's frozen transformer with a trainable LoRA. It predicts the flow's velocity."""

    T5_CONTEXT = 512

    def __init__(self, published: Published, lora_rank: int, frozen: torch.dtype) -> None:
        super().__init__()
        self.clip = _Clip(published, frozen)
        self.t5 = published.model(T5EncoderModel, "text_encoder_2", frozen).requires_grad_(False)
        self._t5_tokenizer = published.tokenizer("tokenizer_2")
        self.autoencoder = Autoencoder(published.model(diffusers.AutoencoderKL, "vae"), patch=2)
        flux = published.model(diffusers.FluxTransformer2DModel, "transformer", frozen).requires_grad_(False)
        needs = {
            "in_channels": self.autoencoder.channels,
            "joint_attention_dim": self.t5.config.d_model,
            "pooled_projection_dim": self.clip.width,
        }
        for name, needed in needs.items():
            published.require_equal(f"transformer's {name}", flux.config[name], needed)
        # Adapt only the attention and feed-forward layers. The layers named "norm" are the large matrices of
        # the timestep modulation.
        linear = (name for name, module in flux.named_modules() if isinstance(module, nn.Linear))
        adapted = [name for name in linear if "blocks." in name and "norm" not in name]
        flux.add_adapter(peft.LoraConfig(r=lora_rank, lora_alpha=lora_rank, target_modules=adapted))
        for weight in flux.parameters():
            if weight.requires_grad:  # keep the LoRA in fp32, as bf16 loses small updates
                weight.data = weight.data.float()
        width = flux.inner_dim
        last = nn.Linear(width, width, bias=False)
        nn.init.zeros_(last.weight)
        mlp = nn.Sequential(nn.Linear(CONDITION_WIDTH, width), nn.GELU(), last)
        flux.x_embedder = Widened(flux.x_embedder, mlp, axis=-1)
        self.network, self._schedule = flux, published.schedule("shift")

    def read(self, captions: Sequence[str]) -> Text:
        """Encode captions as T5's hidden states and CLIP's pooled embedding."""
        ids_BT = _ids(self._t5_tokenizer, captions, self.T5_CONTEXT).to(self.t5.device)
        return {
            "encoder_hidden_states": self.t5(ids_BT).last_hidden_state,
            "pooled_projections": self.clip(captions).pooler_output,
        }

    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """Predict the flow's velocity with FLUX's transformer. An MLP adds the condition to each token."""
        (rows, columns), device = noisy_BLyx.shape[2:], noisy_BLyx.device
        axes = (torch.arange(size, device=device, dtype=torch.float32) for size in (1, rows, columns))
        output_BNL: Tensor = self.network(
            torch.cat([noisy_BLyx, condition_BZyx], 1).flatten(2).mT,
            timestep=times_B / 1000,
            # A distilled model's built-in guidance stays off, both in training and at inference.
            guidance=torch.ones_like(times_B) if self.network.config.guidance_embeds else None,
            img_ids=torch.cartesian_prod(*axes),
            txt_ids=torch.zeros(text["encoder_hidden_states"].shape[1], 3, device=device),
            **text,
        ).sample
        return output_BNL.mT.reshape(noisy_BLyx.shape)

    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """Interpolate between clean latents and noise. Return noisy latents, timesteps and target velocities.

        The timesteps are logit-normal, and shifted as in sampling (Esser et al. 2024, 3.1 and eq. 23).
        """
        shift = self._log_shift(clean_BLyx[0, 0].numel())
        sigmas_B = torch.sigmoid(torch.special.ndtri(draws_B) + shift)
        noisy_BLyx = torch.lerp(clean_BLyx, noise_BLyx, sigmas_B[:, None, None, None])
        return noisy_BLyx, 1000 * sigmas_B, noise_BLyx - clean_BLyx

    def sampler(self, steps: int, cells: int, /) -> Any:
        """Return an Euler flow-matching scheduler, with its timesteps shifted for the size of the latents."""
        sampler = diffusers.FlowMatchEulerDiscreteScheduler.from_config(self._schedule)
        sampler.set_timesteps(sigmas=np.linspace(1, 1 / steps, steps), mu=self._log_shift(cells))
        return sampler

    def _log_shift(self, cells: int) -> float:
        """Return the logarithm of the timestep shift for latents with this number of cells.

        The shift grows with the size, because larger images need more noise to hide their content.
        """
        c = diffusers.FlowMatchEulerDiscreteScheduler.from_config(self._schedule).config
        if not c.use_dynamic_shifting:
            return math.log(c.shift)
        share = (cells - c.base_image_seq_len) / (c.max_image_seq_len - c.base_image_seq_len)
        # diffusers extrapolates linearly beyond `max_image_seq_len`. That gives a shift of 25 at 2048 pixels,
        # which leaves no steps for detail. Beyond that length, we follow the square root of eq. 23 instead.
        beyond = math.log(max(1, cells / c.max_image_seq_len)) / 2
        return float(c.base_shift + min(share, 1) * (c.max_shift - c.base_shift) + beyond)


class _Clip(nn.Module):
    """A frozen pretrained CLIP text encoder, with its tokenizer."""

    def __init__(self, published: Published, frozen: torch.dtype) -> None:
        super().__init__()
        self.model = published.model(CLIPTextModel, "text_encoder", frozen).requires_grad_(False)
        self._tokenizer = published.tokenizer("tokenizer")
        self.width: int = self.model.config.hidden_size

    def forward(self, captions: Sequence[str]) -> Any:
        ids_BT = _ids(self._tokenizer, captions, self.model.config.max_position_embeddings)
        return self.model(ids_BT.to(self.model.device))


def _ids(tokenizer: Any, captions: Sequence[str], context: int) -> Tensor:
    """Tokenise captions to ids [B, T], padded to `context` and unmasked, as in these models' training."""
    options = {"padding": "max_length", "max_length": context, "truncation": True, "return_tensors": "pt"}
    ids_BT: Tensor = tokenizer(list(captions), **options).input_ids
    return ids_BT


class _NewClip(nn.Module):
    """A one-layer CLIP text encoder on the builtin text tokenizer, trained together with the small UNet."""

    WIDTH = 64

    def __init__(self) -> None:
        super().__init__()
        self._text = load_text_tokenizer()
        config = CLIPTextConfig(
            vocab_size=self._text.size,
            hidden_size=self.WIDTH,
            intermediate_size=2 * self.WIDTH,
            num_hidden_layers=1,
            num_attention_heads=2,
            max_position_embeddings=CONTEXT,
            bos_token_id=None,
            eos_token_id=self._text.end_id,
        )
        self.model = CLIPTextModel(config)

    def forward(self, captions: Sequence[str]) -> Any:
        return self.model(text_ids(self._text, captions).to(self.model.device))


def _small() -> UnetBackbone:
    autoencoder = Autoencoder(None, patch=4)
    unet = diffusers.UNet2DConditionModel(
        in_channels=autoencoder.channels,
        out_channels=autoencoder.channels,
        block_out_channels=(64, 96),
        layers_per_block=1,
        down_block_types=("DownBlock2D",) * 2,
        up_block_types=("UpBlock2D",) * 2,
        cross_attention_dim=_NewClip.WIDTH,
        attention_head_dim=2,
        norm_num_groups=8,
    )
    nn.init.zeros_(unet.conv_out.weight)
    # Predict the clean image, because predicting a whole patch's noise would use most of the UNet's width.
    schedule = {"beta_schedule": "squaredcos_cap_v2", "prediction_type": "sample"}
    return UnetBackbone(unet, autoencoder, _NewClip(), schedule)
