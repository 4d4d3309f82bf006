"""Run short trainings of `examples/train_minimal.py` on Fashion-MNIST, each with one setting changed.

The step counts are fixed, so that the scores do not depend on the machine. They are chosen so that the trials
in one table take about equal CPU time. No test image is used. Running the same command again resumes after
the last finished trial.

Shapes: I images, B batch, C channels, H W 28 pixels, h w cells of a feature map, N codes of an image.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import torch
from huggingface_hub import hf_hub_download
from safetensors.torch import load_file
from torch import Tensor, nn
from torchvision.models import resnet18

from bench.baselines.race_data import load, to_bytes, to_rgb
from bench.baselines.race_judges import PER_CLASS, SEARCH_REFERENCE, Judges
from bench.data.fashion_data import CLASSES
from bench.harness import kept, write_result
from nextscale.jobs.train.allocator import keep_freed_memory
from nextscale.model.scales import square
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.losses import LossWeights, TokenizerLoss
from nextscale.model.transformer.config import ExtraInput
from nextscale.model.transformer.generate import generate_images
from nextscale.model.transformer.layout import ImagePart, Part, TextPart
from nextscale.model.transformer.sampling import SamplingOptions

sys.path.append(str(Path(__file__).parents[2] / "examples"))
import train_minimal as minimal

SCHEDULE = square([1, 2, 4, 7], 4)
UNSEEN, DOCUMENTS = 2000, 10_000
"""The number of leading images that are held out, and the number of images that the transformers train on.

The held-out images supply first the judges' reference set and then the images to score. The transformers'
images follow them.
"""

TOKENIZERS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "another seed": {"seed": 1},
    "no L1 loss": {"l1": 0},
    "no margin loss": {"margin": 0},
    "codes of width 8": {"pixel_width": 8},
    "rate 4e-3": {"rate": 4e-3},
    "larger networks": {"encoder_channels": 32, "decoder_channels": 48, "decoder_blocks": 1, "steps": 360},
    "perceptual loss": {"perceptual": 0.3, "steps": 300},
}
TRANSFORMERS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "another seed": {"seed": 1},
    "rate 5e-3": {"rate": 5e-3},
    "rate 4e-2": {"rate": 4e-2},
    "batch 8": {"batch": 8, "steps": 620},
    "batch 32": {"batch": 32, "steps": 230},
    "2 layers of 48": {"heads": 1, "steps": 780},
    "3 layers of 144": {"layers": 3, "heads": 3, "steps": 170},
}
CONDITIONING: dict[str, list[ExtraInput]] = {"attention": [], "prompt": ["prompt"]}


def main() -> None:
    """Run all trials, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("idx_folder", type=Path, help="the four idx files of Fashion-MNIST")
    parser.add_argument("work_folder", type=Path)
    options = parser.parse_args()
    torch.set_num_threads(1)
    keep_freed_memory()
    minimal.DEVICE = "cpu"
    trials = Trials(options.idx_folder, folder := options.work_folder)
    figures = {
        "tokenizer": {
            name: changes | kept(folder, f"tokenizer/{name}", partial(trials.tokenizer, name, **changes))
            for name, changes in TOKENIZERS.items()
        },
        "transformer": {
            name: changes | kept(folder, f"transformer/{name}", partial(trials.transformer, **changes))
            for name, changes in TRANSFORMERS.items()
        },
    }
    figures["conditioning"] = {
        name: [kept(folder, f"{name}/{seed}", partial(trials.conditioning, seed, *extra)) for seed in (0, 1)]
        for name, extra in CONDITIONING.items()
    }
    write_result("fashion-trials", figures, ["torch", "transformers"])


class Trials:
    """A runner that trains and scores small tokenizers and transformers on Fashion-MNIST.

    All transformers train on the codes of the tokenizer trial named `defaults`.
    """

    def __init__(self, idx_folder: Path, folder: Path) -> None:
        data = load("fashion-mnist", idx_folder, folder)
        self._folder, self._judges = folder, Judges(folder, **data)
        self._images_ICHW, self._labels_I = to_rgb(data["train"][0]), data["train"][1]
        unseen_I = torch.arange(SEARCH_REFERENCE, UNSEEN)
        by_class = (unseen_I[self._labels_I[unseen_I] == label] for label in range(len(CLASSES)))
        self._scored_I = torch.cat([some[:PER_CLASS] for some in by_class])

    def tokenizer(
        self,
        name: str,
        steps: int = 600,
        rate: float = 1e-2,
        l1: float = 0.3,
        margin: float = 0.3,
        perceptual: float = 0,
        **config: Any,
    ) -> dict[str, float]:
        """Train and save a tokenizer, and return the scores of its reconstructions of held-out images."""
        losses = TokenizerLoss(
            ImageTokenizer(replace(minimal.TOKENIZER, **config)),
            LossWeights(l1=l1, margin=margin, perceptual=perceptual, clamp=True),
            perceptual=ResNetDistance() if perceptual else None,
        )
        start = time.process_time()
        tokenizer = minimal.train_tokenizer(losses, self._images_ICHW[UNSEEN:], SCHEDULE, steps, rate)
        figures = {"steps": steps, "cpu_seconds": time.process_time() - start}
        tokenizer.save_pretrained(self._folder / "tokenizer" / name)
        real_ICHW = self._images_ICHW[self._scored_I]
        decoded_IHW = tokenizer.decode(tokenizer.encode(real_ICHW, SCHEDULE), SCHEDULE).mean(dim=1)
        figures["psnr"] = -10 * ((decoded_IHW - real_ICHW[:, 0]) / 2).square().mean().log10().item()
        figures |= self._judges.score(to_bytes(decoded_IHW[:, None], 1), "search")
        return {key: round(value, 3) for key, value in figures.items()}

    def transformer(
        self,
        steps: int = 400,
        rate: float = 2e-2,
        batch: int = 16,
        layers: int = 2,
        heads: int = 2,
        seed: int = 0,
    ) -> dict[str, float]:
        """Train a transformer, and return its step count, CPU seconds and held-out loss in nats per code."""
        tokenizer, held_out, training = self._encoded
        random.seed(seed)
        torch.manual_seed(seed)
        model, start = minimal.new_transformer(tokenizer, layers, heads), time.process_time()
        list(minimal.train(model, minimal.packs(training, model.config, batch), steps, rate))
        seconds, loss = time.process_time() - start, minimal.code_loss(model, held_out)
        minimal.log(f"transformer: held out {loss:.3f} nats per code")
        return {"steps": steps, "cpu_seconds": round(seconds, 3), "nats_per_code": round(loss, 3)}

    def conditioning(self, seed: int, *extra: ExtraInput) -> dict[str, float]:
        """Train the default transformer with extra inputs, and return the scores of its generated images."""
        tokenizer, _, training = self._encoded
        random.seed(seed)
        torch.manual_seed(seed)
        model = minimal.new_transformer(tokenizer, 2, 2).with_extra_inputs(extra, seed)
        model.visual.codebook.requires_grad_(False)
        list(minimal.train(model, minimal.packs(training, model.config, 16), 400, 2e-2))
        prompts = [minimal.TEXT.encode(name) for name in CLASSES for _ in range(PER_CLASS)]
        sampling = SamplingOptions(guidance=1.5, temperature=1.3, final_temperature=0.1)
        found = generate_images(model, tokenizer.decode, prompts, SCHEDULE, sampling, range(len(prompts)))
        scores = self._judges.score(to_bytes(found.images_BCHW, 1), "search")
        return {key: round(value, 3) for key, value in scores.items()}

    @cached_property
    def _encoded(self) -> tuple[ImageTokenizer, list[list[Part]], list[list[Part]]]:
        tokenizer = ImageTokenizer.from_pretrained(self._folder / "tokenizer" / "defaults")
        captions = [TextPart(minimal.TEXT.encode(name)) for name in CLASSES]

        def documents(numbers_I: Tensor) -> list[list[Part]]:
            batches = torch.split(self._images_ICHW[numbers_I], 64)
            codes_IN = torch.cat([tokenizer.encode(some, SCHEDULE) for some in batches]).numpy()
            pairs = zip(self._labels_I[numbers_I].tolist(), codes_IN, strict=True)
            return [[captions[label], ImagePart(SCHEDULE, codes_N, codes_N)] for label, codes_N in pairs]

        return tokenizer, documents(self._scored_I), documents(UNSEEN + torch.arange(DOCUMENTS))


class ResNetDistance:
    """A perceptual loss like LPIPS, without its learned weights, from the first layers of ResNet-18."""

    def __init__(self) -> None:
        net = resnet18().eval().requires_grad_(False).to(memory_format=torch.channels_last)
        net.load_state_dict(load_file(hf_hub_download("timm/resnet18.a1_in1k", "model.safetensors")))
        stem, first = nn.Sequential(net.conv1, net.bn1, net.relu), nn.Sequential(net.maxpool, net.layer1[0])
        self._layers = [stem, first, net.layer1[1], net.layer2[0]]

    def __call__(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor) -> Tensor:
        """Return the perceptual distance [B] between each image and its reconstruction, both in [-1, 1]."""
        # Normalise with ImageNet's mean and standard deviation.
        pair = [((one + 1) / 2 - 0.449) / 0.226 for one in (images_BCHW, reconstructions_BCHW)]
        distances = []
        for layer in self._layers:
            pair = [layer(one) for one in pair]
            real_BChw, decoded_BChw = map(nn.functional.normalize, pair)
            distances.append((real_BChw - decoded_BChw).square().sum(dim=1).mean(dim=(1, 2)))
        return torch.stack(distances).mean(dim=0)


if __name__ == "__main__":
    main()
