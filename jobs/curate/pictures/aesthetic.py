"""Compute aesthetic scores with LAION's predictor. `measures.py` has a heuristic alternative.

LAION's improved aesthetic predictor is a stack of linear layers without activations. It takes the unit-length
embedding of CLIP ViT-L/14, and was trained on human ratings. Its file is sac+logos+ava1-l14-linearMSE.

Shapes: B images, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path

import torch
from PIL import Image
from safetensors.torch import load_file
from torch import Tensor, nn

from nextscale.infra.errors import UserError, one_line
from nextscale.jobs.common.encoders.transformers_encoder import unit_length
from nextscale.jobs.common.models.torch_files import read_torch_file
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.runtime.decoding import AnyImage
from nextscale.jobs.curate.pictures.embedders import LOADING_ERRORS, OpenClip
from nextscale.jobs.curate.pictures.settings import LaionAesthetic
from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.hub import UnavailableError, local_file, split_name

_HUB = "hf-hub:"
_SETTING = "curation.t2i.embedding.aesthetic"


class AestheticPredictor(nn.Module):
    """LAION's aesthetic regression head, with the published parameter names `layers.0` to `layers.7`."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            nn.Linear(width, 1024),
            nn.Dropout(0.2),
            nn.Linear(1024, 128),
            nn.Dropout(0.2),
            nn.Linear(128, 64),
            nn.Dropout(0.1),
            nn.Linear(64, 16),
            nn.Linear(16, 1),
        )

    def forward(self, embeddings_BD: Tensor) -> Tensor:
        """Predict aesthetic scores [B], from about 1 to 10, from unit-length CLIP embeddings."""
        scores_B1: Tensor = self.layers(embeddings_BD)
        return scores_B1[:, 0]


class LaionScorer:
    """An aesthetic scorer that embeds images with CLIP and rates the embeddings with LAION's predictor."""

    def __init__(self, settings: LaionAesthetic, runner: Runner = ON_CPU) -> None:
        """Load the predictor and CLIP's vision tower.

        Raises:
            UserError: either model cannot be loaded.
        """
        self._runner = runner
        with runner.loading():
            self._predict = load_predictor(settings.weights).to(runner.device)
        clip = OpenClip(settings.clip, f"{_SETTING}.clip", runner).network
        self.network = replace(clip, finish=lambda outputs: self._rate(unit_length(outputs)))
        """The network that maps RGB images to aesthetic scores, each a scalar tensor."""

    def __call__(self, picture: Image.Image, _measures: Mapping[str, float], /) -> float:
        """Predict the aesthetic score of one image."""
        return self.ratings([picture])[0]

    def ratings(self, images: Iterable[AnyImage], /) -> list[float]:
        """Predict the aesthetic score of each image."""
        return torch.stack(self._runner.over_images(images, self.network)[0]).tolist()

    def _rate(self, embeddings_BD: Tensor) -> Tensor:
        wanted = self._predict.layers[0].in_features
        if embeddings_BD.shape[1] != wanted:
            what = f"this CLIP's embeddings have width {embeddings_BD.shape[1]}, the predictor needs {wanted}"
            raise UserError(
                what, f"{_SETTING}.clip", "Use the CLIP model that it was trained on: OpenAI's ViT-L/14"
            )
        scores_B: Tensor = self._predict(embeddings_BD)
        return scores_B


def load_predictor(weights: str) -> AestheticPredictor:
    """Load LAION's predictor from a `.safetensors` or `.pth` file, or from `hf-hub:owner/name/file`.

    Raises:
        UserError: the weights cannot be read, or their names or shapes do not match.
    """
    try:
        state = _read(weights)
        predictor = AestheticPredictor(state["layers.0.weight"].shape[1])
        predictor.load_state_dict(state)
    except UnavailableError as error:
        raise UserError(error.what, f"{_SETTING}.weights", error.fix) from error
    except LOADING_ERRORS as error:
        what = f"not weights in LAION's layout: {one_line(error)}"
        raise UserError(what, f"{_SETTING}.weights: {weights}", "Use sac+logos+ava1-l14-linearMSE") from error
    return predictor.eval()


def _read(weights: str) -> dict[str, Tensor]:
    if weights.startswith(_HUB) and not split_name(weights.removeprefix(_HUB))[1]:
        raise ValueError(f"expected {_HUB}owner/name/file")
    path = local_file(weights.removeprefix(_HUB)) if weights.startswith(_HUB) else Path(weights).expanduser()
    with explain_lfs_pointers(path):
        if path.suffix == ".safetensors":
            return load_file(path)
        state = read_torch_file(path)
    if not isinstance(state, dict):
        raise ValueError(f"it contains a {type(state).__name__}, not a state dict")
    return state
