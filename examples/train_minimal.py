"""Images in, samples out: train a tokenizer and a next-scale transformer, without Dagster, Ray or a home.

    python examples/train_minimal.py IMAGES OUT

The defaults suit Fashion-MNIST and a few minutes of a CPU. See docs/guide/change-model.md.

Shapes: I images, B batch, C channels, H W pixels, N codes of an image over all scales.
"""

import argparse
import json
import math
import random
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

import pyarrow.parquet as pq
import torch
from PIL import Image
from torch import Tensor, nn

import nextscale
from nextscale.jobs.common.media.images import DecodeError, decode, fit
from nextscale.jobs.common.media.tensors import compute_dtype, mixed_precision, to_tensor
from nextscale.jobs.common.training.optimizers.muon import (
    Muon,  # torch's, but it can use fp32, which is much faster on a CPU
)
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.codebook import initialize_codebook, revive_dead_codes
from nextscale.model.tokenizer.losses import LossWeights, TokenizerLoss
from nextscale.model.transformer.config import Passes, TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, PackedBatch, Part, TextPart, pack

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
TEXT = load_text_tokenizer()
SUFFIXES = (".jpg", ".jpeg", ".png", ".webp", ".avif", ".heic", ".bmp", ".tif", ".tiff")
TOKENIZER = replace(
    TokenizerConfig.preset("scenes").pixel_branch(), codebook_size=512, pixel_width=16,
    multipliers=(1,), latent_channels=32, encoder_channels=16, decoder_blocks=0,
)  # fmt: skip
LOSSES = LossWeights(l1=0.3, margin=0.3)
SAMPLING = {"guidance": 1.5, "temperature": 1.3, "final_temperature": 0.1}

parser = argparse.ArgumentParser(
    description=__doc__.splitlines()[0], formatter_class=argparse.ArgumentDefaultsHelpFormatter
)
parser.add_argument("images", type=Path, help="folder of images, or of Parquet with `image` and `caption`")
parser.add_argument("out", type=Path, help="new folder for the model and samples.png")
parser.add_argument("--limit", type=int, default=20_000, help="use at most so many images")
parser.add_argument("--scales", type=int, nargs="+", default=[1, 2, 4, 7], help="grids; a cell has 4 pixels")
parser.add_argument("--tokenizer", type=Path, help="an earlier run's folder, to reuse its tokenizer")
parser.add_argument("--tokenizer-steps", type=int, default=800, help="of 16 images each")
parser.add_argument("--steps", type=int, default=1200, help="of the transformer")
parser.add_argument("--batch", type=int, default=16, help="images per step")
parser.add_argument("--learning-rate", type=float, default=2e-2, help="at its peak")
parser.add_argument("--layers", type=int, default=2, help="of the transformer")
parser.add_argument("--heads", type=int, default=2, help="each adds 48 to its width")
parser.add_argument("--passes", type=int, default=1, choices=[1, 2, 4, 8, 16], help="most per scale")
parser.add_argument("--seed", type=int, default=0, help="of the weights and the batches")


# 1. Images and captions


def find_images(folder: Path) -> Iterator[tuple[Path | bytes, str]]:
    """Each image with its caption: a Parquet column, the `.txt` beside it, or else its folder's name."""
    for path in sorted(filter(Path.is_file, folder.resolve().rglob("[!.]*"))):
        try:
            if path.suffix == ".parquet":
                for row in pq.read_table(path).flatten().to_pylist():
                    yield row.get("image.bytes") or row["image"], row["caption"]
            elif path.suffix.lower() in SUFFIXES:
                text = path.with_suffix(".txt")
                yield path, text.read_text("utf-8-sig").strip() if text.exists() else path.parent.name
        except (KeyError, ValueError) as error:
            fix = "Captions must be UTF-8, and Parquet needs the columns `image` and `caption`"
            raise SystemExit(f"error: {path}: {type(error).__name__}: {error}. {fix}") from error


def read_image(file: Path | bytes, side: int) -> Image.Image:
    """Its central square, decoded as the pipeline does."""
    data, name = (file.read_bytes(), file) if isinstance(file, Path) else (file, "a row of Parquet")
    try:
        return fit(decode(data), side, side)
    except DecodeError as error:
        raise SystemExit(f"error: {name}: {error.reason}. Remove it, or curate the folder first") from error


# 2. The tokenizer turns an image into codes, coarse to fine (paper 2.1)


def train_tokenizer(
    losses: TokenizerLoss, images_ICHW: Tensor, schedule: ScaleSchedule, steps: int, rate: float = 1e-2
) -> ImageTokenizer:
    """A multi-scale VQ autoencoder: the paper's pixel branch, without a discriminator."""
    tokenizer = losses.tokenizer.to(DEVICE)
    rng = torch.Generator().manual_seed(tokenizer.config.seed)

    def draw(count: int) -> Tensor:
        return images_ICHW[torch.randint(len(images_ICHW), (count,), generator=rng)].to(DEVICE)

    initialize_codebook(tokenizer, draw(256), schedule, rng, damped=True)
    optimizer = torch.optim.Adam(tokenizer.parameters(), betas=(0.9, 0.95), fused=True)
    for step in range(steps):
        found, _ = losses(draw(16), schedule, rng)
        update(tokenizer, found["loss"], [optimizer], rate * rate_share(step, steps))
        if (step + 1) % 100 == 0:
            log(f"tokenizer {step + 1}/{steps}: squared error {found['reconstruction'].item():.4f}")
            if step < 0.75 * steps:
                revive_dead_codes(tokenizer, draw(256), schedule, rng)
    return tokenizer.eval()


def update(model: nn.Module, loss: Tensor, optimizers: list[torch.optim.Optimizer], rate: float) -> None:
    """One step down the clipped gradient."""
    torch.autograd.backward(loss)
    if not nn.utils.clip_grad_norm_(model.parameters(), 1.0).isfinite():
        raise SystemExit("error: the gradient is not finite. Lower the learning rate")
    for optimizer in optimizers:
        for group in optimizer.param_groups:
            group["lr"] = rate
        optimizer.step()
    model.zero_grad()


def rate_share(step: int, steps: int, warmup: int = 20) -> float:
    """Of the peak learning rate: a linear warm-up, then a cosine down to a tenth."""
    if step < warmup:
        return (step + 1) / warmup
    return 0.55 + 0.45 * math.cos(math.pi * (step - warmup) / max(1, steps - 1 - warmup))


# 3. The transformer predicts text token by token, and codes scale by scale (paper 2.2)


def new_transformer(
    tokenizer: ImageTokenizer, layers: int, heads: int, width: int = 0, passes: Passes = 1
) -> NextScaleTransformer:
    """Random weights, with the tokenizer's codebook as the embeddings of codes."""
    width = width or 48 * heads
    config = TransformerConfig(
        hidden=width, intermediate=width // 6 * 16, layers=layers, heads=heads, kv_heads=heads,
        text_vocabulary=TEXT.size, end_id=TEXT.end_id, rope_theta=100.0, passes=passes,
        codebook_size=tokenizer.config.codebook_size, codebook_width=tokenizer.config.codebook_width,
        # These three help a small model. Without them, it is the paper's transformer.
        input_features="accumulated", extra_inputs=("position", "neighbours"), separate_heads=True,
    )  # fmt: skip
    model = NextScaleTransformer(config)
    model.set_codebook(tokenizer.codebook())
    model.visual.codebook.requires_grad_(not config.extra_inputs)  # those compare sums of its rows
    return model.to(DEVICE)


def packs(documents: list[list[Part]], config: TransformerConfig, batch: int) -> Iterator[PackedBatch]:
    """Sequences of `batch` documents, epoch after epoch. A tenth lack their caption, for guidance."""
    while True:
        epoch = [
            one[1:] if random.random() < 0.1 else one for one in random.sample(documents, len(documents))
        ]
        for at in range(0, len(epoch), batch):
            yield pack(epoch[at : at + batch], config, alpha=0.5)  # eq. 2: coarse scales weigh more


def new_optimizers(model: NextScaleTransformer) -> list[torch.optim.Optimizer]:
    """Muon updates the decoder's matrices, and AdamW the rest."""
    matrices = [p for p in model.model.layers.parameters() if p.ndim == 2]
    undecayed: list[Tensor] = [p for p in model.parameters() if p.ndim < 2]
    undecayed += [module.weight for module in model.modules() if isinstance(module, nn.Embedding)]
    others = [p for p in model.parameters() if p not in {*matrices, *undecayed}]
    groups = [{"params": others, "weight_decay": 0.05}, {"params": undecayed, "weight_decay": 0.0}]
    adamw = torch.optim.AdamW(groups, betas=(0.9, 0.95), fused=True)
    return [adamw, Muon(matrices, momentum=0.9, weight_decay=0.05, dtype=compute_dtype(torch.device(DEVICE)))]


def train(
    model: NextScaleTransformer, data: Iterable[PackedBatch], steps: int, rate: float
) -> Iterator[float]:
    """Yield the loss of each step."""
    optimizers = new_optimizers(model)
    for step, batch in zip(range(steps), data, strict=False):
        with mixed_precision(torch.device(DEVICE)):  # bf16 on a GPU that has it; the weights stay in fp32
            report = model(batch.to(DEVICE))
        loss = report.loss_sum / report.weight_sum
        update(model, loss, optimizers, rate * rate_share(step, steps))
        yield loss.item()


@torch.no_grad()
def code_loss(model: NextScaleTransformer, documents: list[list[Part]]) -> float:
    """Nats per code, unweighted. Only runs with the same tokenizer and scales can be compared by it."""
    batches = (pack(documents[at : at + 16], model.config).to(DEVICE) for at in range(0, len(documents), 16))
    with mixed_precision(torch.device(DEVICE)):
        losses = [model(one).losses_P[one.supervised.codes_C] for one in batches]
    return torch.cat(losses).mean().item()


# 4. Save and sample


def save(out: Path, model: NextScaleTransformer, tokenizer: ImageTokenizer, scales: list[int]) -> None:
    """Write the folder that `nextscale.load`, `generate --model` and `serve --model` read."""
    model.save_pretrained(out / "transformer")
    tokenizer.save_pretrained(out / "joint")
    levels = {"only": {"schedule": scales, "cell": tokenizer.config.stride}}
    settings = {"level": "only", "levels": levels, "text_tokenizer": "builtin", "sampling": SAMPLING}
    (out / "generate.json").write_text(json.dumps(settings, indent=2))


def sample(out: Path, prompts: list[str], side: int = 84) -> None:
    """Write a sheet with a column of four images for each prompt."""
    sheet = Image.new("RGB", (len(prompts) * side, 4 * side))
    for number, image in enumerate(nextscale.load(out.resolve()).generate(prompts, n=4, seed=0)):
        sheet.paste(image.resize((side, side)), (number // 4 * side, number % 4 * side))
    sheet.save(out / "samples.png")
    log(f"{out / 'samples.png'}: {' | '.join(prompts)}")


def log(line: str) -> None:
    """Print a line after the CPU time so far, by which trials are compared."""
    print(f"{time.process_time():5.0f} CPU s  {line}", flush=True)


def main(args: argparse.Namespace) -> None:
    """All of the above, in order."""
    found = list(find_images(args.images))
    found = random.Random(0).sample(found, len(found))[: args.limit]  # every seed holds out the same images
    if len(found) < 10:
        raise SystemExit(f"error: {args.images} has {len(found)} images. Name a folder with ten or more")
    if args.batch < 1 or args.scales[0] != 1 or args.scales != sorted(args.scales):
        raise SystemExit("error: --batch must be 1 or more, and --scales must grow from 1, such as 1 2 4 7")
    if (args.out / "generate.json").exists():
        raise SystemExit(f"error: {args.out} has a model already. Name another folder")
    if args.tokenizer and not (args.tokenizer / "joint").is_dir():
        raise SystemExit(f"error: {args.tokenizer} has no tokenizer. Name the folder of an earlier run")
    args.out.mkdir(parents=True, exist_ok=True)
    schedule, held_out = square(args.scales, TOKENIZER.stride), min(256, len(found) // 10)
    log(f"reading {len(found):,} images at {schedule.width} pixels; {held_out} are held out")
    images_ICHW = to_tensor([read_image(file, schedule.width) for file, _ in found])

    if args.tokenizer:
        tokenizer = ImageTokenizer.from_pretrained(args.tokenizer / "joint", DEVICE)
    else:
        losses = TokenizerLoss(ImageTokenizer(replace(TOKENIZER, seed=args.seed)), LOSSES)
        tokenizer = train_tokenizer(losses, images_ICHW[held_out:], schedule, args.tokenizer_steps)
    codes_IN = torch.cat(
        [tokenizer.encode(some.to(DEVICE), schedule) for some in torch.split(images_ICHW, 64)]
    )
    documents: list[list[Part]] = [
        [TextPart(TEXT.encode(caption)), ImagePart(schedule, inputs=codes_N, targets=codes_N)]
        for (_, caption), codes_N in zip(found, codes_IN.cpu().numpy(), strict=True)
    ]

    random.seed(args.seed)
    torch.manual_seed(args.seed)
    model = new_transformer(tokenizer, args.layers, args.heads, passes=args.passes)
    log(f"{schedule.tokens} codes per image, {sum(p.numel() for p in model.parameters()):,} parameters")
    data = packs(documents[held_out:], model.config, args.batch)
    for step, loss in enumerate(train(model, data, args.steps, args.learning_rate), 1):
        if step % 200 == 0 or step == args.steps:
            unseen = code_loss(model, documents[:held_out])
            log(f"transformer {step}/{args.steps}: loss {loss:.3f}; held out {unseen:.3f} nats per code")

    save(args.out, model, tokenizer, args.scales)
    sample(args.out, list(dict.fromkeys(caption for _, caption in found))[:10])


if __name__ == "__main__":
    main(parser.parse_args())
