"""Encode the training photos once, as latents and as codes, for all models of the comparison on photographs.

Shapes: N views of all photos, V views of one photo, T tokens of an image, P latent channels, h w cells.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import torch
from safetensors.torch import load_file, save_file
from torch import Tensor

from bench.data.flowers_data import read_rows
from bench.quality.photo_judges import FLOWERS, list_photos
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.scales import square
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.tokenizer import draw_ranks

CLASSES = list(FLOWERS)
SCHEDULE = square([1, 2, 3, 4, 6, 8, 16], 8)
_CORRECTION = Correction(probability=0.5, share=0.5, top_k=8)
"""The self-correction of the recipe `photos`. All three models of codes train on the same corrected codes."""
_CORNERS = sorted(((top, left) for top in range(3) for left in range(3)), key=lambda corner: corner != (1, 1))
"""The first cell of each crop of 16x16 cells within 18x18 cells. The central crop comes first."""


@dataclass(frozen=True)
class Views:
    """Nine crops of every photo, as the recipe `photos` makes them from a large folder on a CPU.

    Attributes:
        latents_NPhw: the unquantised latents.
        codes_N2T: the input codes and the target codes, which differ where self-correction applies.
        labels_N: the index of each view's class in `CLASSES`.
        is_validation_N: whether the view is held out from trials. A tenth of the photographers are.
    """

    PER_PHOTO: ClassVar[int] = len(_CORNERS)

    latents_NPhw: Tensor
    codes_N2T: Tensor
    labels_N: Tensor
    is_validation_N: Tensor

    def select(self, model: str) -> tuple[Tensor, Tensor]:
        """Return the latents for the model `flow` and the codes for any other model, with the labels."""
        return self.latents_NPhw if model == "flow" else self.codes_N2T.long(), self.labels_N


@torch.no_grad()
def encode_photos(folder: Path, tokenizer: ImageTokenizer, work: Path) -> Views:
    """Return the views of the photos in `folder`, in the order of `list_photos`, and cache them in `work`."""
    file = work / "views.safetensors"
    if not file.exists():
        cache_latents(tokenizer, str(work / "cache"))
        accounts = {folder / row["file_name"]: row["account"] for row in read_rows(folder)}
        photos, generator, parts = list_photos(folder), torch.Generator().manual_seed(0), []
        for done, photo in enumerate(photos, 1):
            whole_Phw = tokenizer.features(to_tensor([photo.load(144)]))[0]
            crops = [whole_Phw[:, top : top + 16, left : left + 16] for top, left in _CORNERS]
            ranks_VT = draw_ranks(SCHEDULE, _CORRECTION, [generator] * len(crops))
            quantized = tokenizer.quantizer(torch.stack(crops), SCHEDULE.grids, ranks_VT)
            codes = [torch.cat(scales, dim=1).short() for scales in (quantized.chosen, quantized.nearest)]
            is_validation = hashlib.sha256(accounts[photo.path].encode()).digest()[1] % 10 == 0
            parts.append(
                {
                    "latents_NPhw": torch.stack(crops),
                    "codes_N2T": torch.stack(codes, dim=1),
                    "labels_N": torch.full((len(crops),), CLASSES.index(photo.kind)),
                    "is_validation_N": torch.full((len(crops),), is_validation),
                }
            )
            if done % 20 == 0:
                print(f"encoded {done:,} of {len(photos):,} photos", flush=True)
        save({key: torch.cat([part[key] for part in parts]) for key in parts[0]}, file)
    return Views(**load_file(file))


def save(tensors: dict[str, Tensor], path: Path) -> None:
    """Write tensors to a safetensors file atomically."""
    path.parent.mkdir(parents=True, exist_ok=True)
    save_file({name: value.contiguous() for name, value in tensors.items()}, path.with_suffix(".partial"))
    path.with_suffix(".partial").replace(path)
