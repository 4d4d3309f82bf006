"""The diffusion models that a decoder builds on, behind one interface: UNets, and FLUX's transformer.

Each gets a second input beside the noisy latents, the condition. It starts at zero, so at first a backbone
computes exactly what the published model does. The text branch sees only the caption (paper 3.3).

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

from nextscale.jobs.diffusion.published import Published, diffusers, peft
from nextscale.jobs.diffusion.settings import BackboneSettings, Flux, Small
from nextscale.model.semantic import CONTEXT, text_ids
from nextscale.model.text import load_text_tokenizer

CONDITION_WIDTH = 128

Text = dict[str, Tensor]
"""Captions as a backbone's network takes them, by argument."""


def build_backbone(settings: BackboneSettings, frozen: torch.dtype = torch.float32) -> Backbone:
    """A backbone with the published weights, if it has any. On torch's `meta` device, none are read.

    Args:
        frozen: the precision of large networks that do not learn.

    Raises:
        UserError: a part is missing, or of another shape.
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
        published.require_equal(f"unet's {name}", unet.config[name], None)  # inputs that we do not have
    # DDIM clips by default, which ruins latents; the configurations of other samplers do not mention it.
    schedule = published.schedule("beta_schedule") | {"clip_sample": False}
    return UnetBackbone(unet, autoencoder, text, schedule)


class Autoencoder(nn.Module):
    """Pictures to latents of about unit variance and back: a frozen VAE, if any, then patches as channels."""

    def __init__(self, vae: Any | None, patch: int) -> None:
        super().__init__()
        self.vae, self._patch = vae, patch
        self.channels: int = (vae.config.latent_channels if vae else 3) * patch**2
        self.stride: int = (2 ** (len(vae.config.block_out_channels) - 1) if vae else 1) * patch
        """Pixels per side of a latent cell."""
        self._shift = (vae and vae.config.shift_factor) or 0.0
        self.requires_grad_(False)

    def encode(self, images_B3HW: Tensor) -> Tensor:
        """Latents [B, L, y, x] of pictures in [-1, 1]."""
        if self.vae:
            means = self.vae.encode(images_B3HW).latent_dist.mode()
            images_B3HW = (means - self._shift) * self.vae.config.scaling_factor
        return functional.pixel_unshuffle(images_B3HW, self._patch)

    def decode(self, latents_BLyx: Tensor) -> Tensor:
        """Pictures [B, 3, H, W] in [-1, 1]."""
        found = functional.pixel_shuffle(latents_BLyx, self._patch)
        if self.vae:
            found = self.vae.decode(found / self.vae.config.scaling_factor + self._shift).sample
        return found.clamp(-1, 1)


class Backbone(nn.Module, ABC):
    """A network that denoises latents, with its autoencoder, text encoders and noise schedule."""

    network: Any
    autoencoder: Autoencoder

    @abstractmethod
    def read(self, captions: Sequence[str]) -> Text:
        """Encode captions; long ones are cut."""

    @abstractmethod
    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """The network's output [B, L, y, x]: noise, velocity or clean latents, as its schedule says."""

    @abstractmethod
    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """Noisy latents, their times, and what to predict; the times follow from uniform draws in [0, 1)."""

    @abstractmethod
    def sampler(self, steps: int, cells: int, /) -> Any:
        """One of diffusers' schedulers, set to denoise latents with so many cells."""


class Widened(nn.Module):
    """An input layer with more channels, as the sum of two layers.

    One wider matrix would sum in another order, and so round differently than the published model.
    """

    def __init__(self, published: nn.Module, added: nn.Module, axis: int) -> None:
        super().__init__()
        self.published, self.added, self._axis = published, added, axis

    def forward(self, both: Tensor) -> Tensor:
        """Of latents and condition, concatenated along the axis of channels."""
        latents, condition = both.tensor_split([-CONDITION_WIDTH], self._axis)
        result: Tensor = self.published(latents.contiguous()) + self.added(condition)
        return result


class UnetBackbone(Backbone):
    """A UNet that is trained whole, on a schedule of DDPM's kind; it draws with DDIM."""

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
        """CLIP's last hidden states."""
        return {"encoder_hidden_states": self.text(captions).last_hidden_state}

    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """The condition enters as more channels of the first convolution."""
        output_BLyx: Tensor = self.network(torch.cat([noisy_BLyx, condition_BZyx], 1), times_B, **text).sample
        return output_BLyx

    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """All times are equally likely."""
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
        """It starts at the last time, where there is only noise, however few the steps are."""
        sampler = diffusers.DDIMScheduler.from_config(self._schedule, timestep_spacing="trailing")
        sampler.set_timesteps(steps)
        sampler.timesteps = sampler.timesteps[:steps]  # for some numbers, such as 61, rounding adds a time -1
        return sampler


class FluxBackbone(Backbone):
    """FLUX's transformer, frozen, with a LoRA; it predicts the velocity of a straight flow."""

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
        # Attention and feed-forward layers; the "norms" are the large matrices that modulate by the time.
        linear = (name for name, module in flux.named_modules() if isinstance(module, nn.Linear))
        adapted = [name for name in linear if "blocks." in name and "norm" not in name]
        flux.add_adapter(peft.LoraConfig(r=lora_rank, lora_alpha=lora_rank, target_modules=adapted))
        for weight in flux.parameters():
            if weight.requires_grad:  # small updates are lost in bf16
                weight.data = weight.data.float()
        width = flux.inner_dim
        last = nn.Linear(width, width, bias=False)
        nn.init.zeros_(last.weight)
        mlp = nn.Sequential(nn.Linear(CONDITION_WIDTH, width), nn.GELU(), last)
        flux.x_embedder = Widened(flux.x_embedder, mlp, axis=-1)
        self.network, self._schedule = flux, published.schedule("shift")

    def read(self, captions: Sequence[str]) -> Text:
        """T5's hidden states, and CLIP's pooled one."""
        ids_BT = _ids(self._t5_tokenizer, captions, self.T5_CONTEXT).to(self.t5.device)
        return {
            "encoder_hidden_states": self.t5(ids_BT).last_hidden_state,
            "pooled_projections": self.clip(captions).pooler_output,
        }

    def predict(self, noisy_BLyx: Tensor, times_B: Tensor, condition_BZyx: Tensor, text: Text) -> Tensor:
        """An MLP adds the condition to each image token."""
        (rows, columns), device = noisy_BLyx.shape[2:], noisy_BLyx.device
        axes = (torch.arange(size, device=device, dtype=torch.float32) for size in (1, rows, columns))
        output_BNL: Tensor = self.network(
            torch.cat([noisy_BLyx, condition_BZyx], 1).flatten(2).mT,
            timestep=times_B / 1000,
            # A distilled model's own guidance stays off, in training and after it.
            guidance=torch.ones_like(times_B) if self.network.config.guidance_embeds else None,
            img_ids=torch.cartesian_prod(*axes),
            txt_ids=torch.zeros(text["encoder_hidden_states"].shape[1], 3, device=device),
            **text,
        ).sample
        return output_BNL.mT.reshape(noisy_BLyx.shape)

    def corrupt(self, clean_BLyx: Tensor, noise_BLyx: Tensor, draws_B: Tensor) -> tuple[Tensor, ...]:
        """Times are logit-normal, shifted as in sampling (Esser et al. 2024, 3.1 and eq. 23)."""
        shift = self._log_shift(clean_BLyx[0, 0].numel())
        sigmas_B = torch.sigmoid(torch.special.ndtri(draws_B) + shift)
        noisy_BLyx = torch.lerp(clean_BLyx, noise_BLyx, sigmas_B[:, None, None, None])
        return noisy_BLyx, 1000 * sigmas_B, noise_BLyx - clean_BLyx

    def sampler(self, steps: int, cells: int, /) -> Any:
        """Euler's method."""
        sampler = diffusers.FlowMatchEulerDiscreteScheduler.from_config(self._schedule)
        sampler.set_timesteps(sigmas=np.linspace(1, 1 / steps, steps), mu=self._log_shift(cells))
        return sampler

    def _log_shift(self, cells: int) -> float:
        """Larger pictures need more noise to hide what they show."""
        c = diffusers.FlowMatchEulerDiscreteScheduler.from_config(self._schedule).config
        if not c.use_dynamic_shifting:
            return math.log(c.shift)
        share = (cells - c.base_image_seq_len) / (c.max_image_seq_len - c.base_image_seq_len)
        # diffusers' line goes on beyond its end, to a shift of 25 at 2048 pixels, which leaves no time for
        # detail. From there on we follow the square root of eq. 23.
        beyond = math.log(max(1, cells / c.max_image_seq_len)) / 2
        return float(c.base_shift + min(share, 1) * (c.max_shift - c.base_shift) + beyond)


class _Clip(nn.Module):
    """A published CLIP text encoder, frozen, with its tokenizer."""

    def __init__(self, published: Published, frozen: torch.dtype) -> None:
        super().__init__()
        self.model = published.model(CLIPTextModel, "text_encoder", frozen).requires_grad_(False)
        self._tokenizer = published.tokenizer("tokenizer")
        self.width: int = self.model.config.hidden_size

    def forward(self, captions: Sequence[str]) -> Any:
        ids_BT = _ids(self._tokenizer, captions, self.model.config.max_position_embeddings)
        return self.model(ids_BT.to(self.model.device))


def _ids(tokenizer: Any, captions: Sequence[str], context: int) -> Tensor:
    """Ids [B, T], padded and without a mask, as these models were trained."""
    options = {"padding": "max_length", "max_length": context, "truncation": True, "return_tensors": "pt"}
    ids_BT: Tensor = tokenizer(list(captions), **options).input_ids
    return ids_BT


class _NewClip(nn.Module):
    """One layer of CLIP on the builtin text tokenizer, which learns with the small UNet."""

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
    # It predicts the picture: the noise of a whole patch would take up most of its width.
    schedule = {"beta_schedule": "squaredcos_cap_v2", "prediction_type": "sample"}
    return UnetBackbone(unet, autoencoder, _NewClip(), schedule)
