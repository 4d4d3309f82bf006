"""Run two comparisons on synthetic scenes that a recipe cannot express. bench/ablations has the others.

    python -m bench.ablations.findings order        scale by scale against code by code
    python -m bench.ablations.findings riddles      the builtin model, with and without thinking first

Each comparison writes a result file and a chart. Every training runs on one thread for a fixed CPU time. The
trained model is scored by its loss on the codes of held-out images, and by the fraction of its generated
single-shape images that match their prompt exactly.
"""

from __future__ import annotations

import argparse
import io
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from itertools import count, islice
from multiprocessing import get_context
from pathlib import Path
from statistics import mean
from typing import Any, Literal

import numpy as np
import numpy.typing as npt
import torch
from PIL import Image
from torch import Tensor

from bench.harness import write_result
from nextscale.jobs.charts.style import BLUE, INK, ORANGE, dress, encode_figure, new_figure
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.generation.generator import Ask, Generator
from nextscale.jobs.generation.output_files import Mode, images
from nextscale.jobs.media.tensors import to_images, to_tensor
from nextscale.jobs.models.exported import read_exported
from nextscale.jobs.models.load import load_text, load_tokenizer
from nextscale.jobs.models.resolve import find_exported
from nextscale.jobs.scenes.prompts import Prompt, random_prompts
from nextscale.jobs.scenes.riddles import riddle
from nextscale.jobs.scenes.sample import make_sample
from nextscale.jobs.scenes.truth import Truth
from nextscale.jobs.scenes.verify import verify
from nextscale.jobs.train.loop import learning_rate
from nextscale.model.scales import square
from nextscale.model.text import TextTokenizer
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generate import generate
from nextscale.model.transformer.layout import ImagePart, Part, TextPart, pack
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.writer import Request

PACKAGES = ["torch"]
PICTURES = Path(__file__).parents[2] / "docs/pictures"

SIZE, CELL = 64, 8
SCHEDULE = square((1, 2, 3, 4, 6, 8), CELL)
SCENES, HELD_OUT, ENCODED_AT_ONCE = 8000, 200, 100
BATCH, RATE, FINAL_RATE = 4, 2e-3, 0.05
WARMUP = 0.02
"""The fraction of the training time during which the learning rate warms up."""
RESOLUTION = 1_000_000
"""The number of virtual steps in the learning rate schedule, onto which the elapsed CPU time is mapped."""
PROMPTS, DRAWN_AT_ONCE = 120, 40
TEMPERATURES = (0.6, 0.2)
"""The sampling temperatures to try. Each model is scored at the temperature that suits it best."""
RIDDLES, MAX_THOUGHT = 120, 120
"""The number of riddles about single-shape scenes, and the maximum tokens of reasoning before each image."""
TITLES = {"accuracy": "Pictures that are right", "nats_per_picture": "Nats per picture (less is better)"}


Order = Literal["scales", "codes"]
"""The prediction order of an image's codes: a whole scale per step, or one code per step like text."""

ORDERS: dict[str, Order] = {"scale by scale": "scales", "code by code": "codes"}
MODES: dict[str, Mode] = {"drawn at once": "picture", "solved first": "think"}


@dataclass(frozen=True)
class World:
    """The captions and unquantised tokenizer features of the synthetic scenes that all trainings share.

    The last `HELD_OUT` scenes are not trained on.
    """

    captions: list[str]
    features_NChw: npt.NDArray[np.float32]
    is_single_N: npt.NDArray[np.bool_]


Scenes = list[tuple[TextPart, ImagePart]]


def main() -> None:
    """Run every trial of a study with every seed, and write the result file and a chart."""
    options = parse()
    study, settings = options.study, {"seeds": options.seeds, "prompts": PROMPTS}
    calls: dict[str, Callable[[int], dict[str, Any]]]
    if study == "riddles":
        calls = {how: partial(solve, how) for how in MODES}
    else:
        world = draw_world()
        calls = {name: partial(run, world, order, options.seconds) for name, order in ORDERS.items()}
        settings |= {"seconds": options.seconds}
    with ProcessPoolExecutor(options.processes, get_context("spawn"), torch.set_num_threads, (1,)) as pool:
        running = {name: pool.map(call, range(options.seeds)) for name, call in calls.items()}
        figures = {name: list(found) for name, found in running.items()}
    write_result(f"findings-{study}", {"settings": settings, "trials": figures}, PACKAGES)
    (PICTURES / f"findings-{study}.png").write_bytes(show(figures))


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("study", nargs="?", default="order", choices=["order", "riddles"])
    parser.add_argument("--seconds", type=float, default=120, help="of each training")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--processes", type=int, default=2, help="trainings side by side")
    return parser.parse_args()


@torch.no_grad()
def draw_world() -> World:
    """Render the scenes that all trainings share, and compute their unquantised tokenizer features."""
    tokenizer = load_tokenizer("builtin/decoder")
    samples = [make_sample(0, index, SIZE) for index in range(SCENES + HELD_OUT)]
    features = []
    for start in range(0, len(samples), ENCODED_AT_ONCE):
        pictures = [Image.open(io.BytesIO(s.png)) for s in samples[start : start + ENCODED_AT_ONCE]]
        features.append(tokenizer.features(to_tensor(pictures)).numpy())
    is_single = [Truth.model_validate_json(sample.truth).tag == "single_object" for sample in samples]
    return World([sample.caption for sample in samples], np.concatenate(features), np.array(is_single))


@torch.no_grad()
def tokenise(world: World, text: TextTokenizer) -> tuple[ImageTokenizer, Scenes]:
    """Quantise the scenes, and return the image tokenizer and each scene's caption tokens and image codes."""
    tokenizer, pictures = load_tokenizer("builtin/decoder"), []
    for features_NChw in torch.split(torch.from_numpy(world.features_NChw), ENCODED_AT_ONCE):
        found = tokenizer.quantizer(features_NChw, SCHEDULE.grids)
        pictures += [ImagePart(SCHEDULE, codes, codes) for codes in torch.cat(found.nearest, 1).numpy()]
    return tokenizer, list(zip((TextPart(text.encode(one)) for one in world.captions), pictures, strict=True))


def run(world: World, order: Order, seconds: float, seed: int) -> dict[str, Any]:
    """Train one model for `seconds` of CPU time, and return its step count, held-out loss and accuracy."""
    text = load_text("builtin")
    tokenizer, scenes = tokenise(world, text)
    model = new_model(order, seed, text, tokenizer)
    steps = train(model, scenes, world, order, seed, seconds, text)
    found = {"steps": steps, "pictures": steps * BATCH}
    measured = found | assess(model, scenes, world, order, text, tokenizer)
    print(order, seed, measured, flush=True)
    return measured


def assess(
    model: NextScaleTransformer,
    scenes: Scenes,
    world: World,
    order: Order,
    text: TextTokenizer,
    tokenizer: ImageTokenizer,
) -> dict[str, float]:
    """Return a model's held-out loss, its accuracy at the best temperature, and that temperature."""
    asked = random_prompts(1, PROMPTS, ("single_object", "colors"))
    accuracy = {t: judge(model, order, text, tokenizer, asked, t) for t in TEMPERATURES}
    best = max(accuracy, key=lambda temperature: accuracy[temperature])
    unseen = [scenes[n] for n in range(SCENES, len(scenes)) if world.is_single_N[n]]
    return {
        "nats_per_picture": round(unseen_loss(model, unseen, order, text), 1),
        "accuracy": round(accuracy[best], 3),
        "temperature": best,
    }


def new_model(
    order: Order, seed: int, text: TextTokenizer, tokenizer: ImageTokenizer
) -> NextScaleTransformer:
    """Build a tiny transformer with random weights.

    For code-by-code prediction, the image codes are appended to the text vocabulary.
    """
    torch.manual_seed(seed)
    codes = tokenizer.config.codebook_size
    config = TransformerConfig.preset(
        "tiny",
        text_vocabulary=text.size + (codes if order == "codes" else 0),
        codebook_size=codes,
        codebook_width=tokenizer.config.codebook_width,
        end_id=text.end_id,
    )
    model = NextScaleTransformer(replace(config, input_features="accumulated"))
    model.set_codebook(tokenizer.codebook())
    return model


def train(
    model: NextScaleTransformer,
    scenes: Scenes,
    world: World,
    order: Order,
    seed: int,
    seconds: float,
    text: TextTokenizer,
) -> int:
    """Train on single-shape scenes for `seconds` of CPU time, and return the number of steps taken."""
    rng = np.random.default_rng(seed)
    optimizer = torch.optim.AdamW(model.parameters(), RATE, (0.9, 0.95), weight_decay=0.05, fused=True)
    start, steps = time.process_time(), 0
    seen = np.flatnonzero(world.is_single_N[:SCENES])
    while (share := (time.process_time() - start) / seconds) < 1:
        documents: list[list[Part]] = [
            [caption, in_order(picture, order, text)]
            for caption, picture in (scenes[n] for n in rng.choice(seen, BATCH))
        ]
        report = model(pack(documents, model.config))
        optimizer.zero_grad()
        torch.autograd.backward(report.loss_sum / report.weight_sum)
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        rate = learning_rate(int(share * RESOLUTION), RESOLUTION, RATE, int(WARMUP * RESOLUTION), FINAL_RATE)
        for group in optimizer.param_groups:
            group["lr"] = rate
        optimizer.step()
        steps += 1
    return steps


def in_order(picture: ImagePart, order: Order, text: TextTokenizer) -> Part:
    """Return the image unchanged for next-scale prediction, or as text tokens for code-by-code prediction."""
    return TextPart(picture.targets + text.size) if order == "codes" else picture


@torch.no_grad()
def unseen_loss(model: NextScaleTransformer, scenes: Scenes, order: Order, text: TextTokenizer) -> float:
    """Return the mean loss per held-out image in nats, summed over its codes, given its caption."""
    documents = (
        [replace(caption, loss=False), in_order(picture, order, text)] for caption, picture in scenes
    )
    return mean(float(model(pack([document], model.config)).losses_P.sum()) for document in documents)


def judge(
    model: NextScaleTransformer,
    order: Order,
    text: TextTokenizer,
    tokenizer: ImageTokenizer,
    asked: Sequence[Prompt],
    temperature: float,
) -> float:
    """Generate an image for each prompt, and return the fraction that match their prompt exactly."""
    right = []
    for start in range(0, len(asked), DRAWN_AT_ONCE):
        some = asked[start : start + DRAWN_AT_ONCE]
        codes = write(model, order, text, [one.text for one in some], temperature)
        pictures = to_images(tokenizer.decode(codes, SCHEDULE))
        right += [verify(image, one.truth).passed for image, one in zip(pictures, some, strict=True)]
    return mean(right)


def write(
    model: NextScaleTransformer, order: Order, text: TextTokenizer, asked: Sequence[str], temperature: float
) -> Tensor:
    """Generate an image for each prompt, and return the codes [B, tokens]."""
    like_text = order == "codes"
    requests = [
        Request(
            seed=seed,
            context=(TextPart(text.encode(one), loss=False),),
            schedule=None if like_text else SCHEDULE,
            images=0 if like_text else 1,
            text_first=like_text,
            max_text=SCHEDULE.tokens,
        )
        for seed, one in enumerate(asked)
    ]
    sampling = SamplingOptions(guidance=1.0, temperature=temperature, final_temperature=min(temperature, 0.1))
    written = generate(model, requests, sampling, TextSampling(temperature=temperature))
    return torch.from_numpy(np.stack([codes_of(parts, text.size if like_text else 0) for parts in written]))


def codes_of(parts: Sequence[Part], first: int) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Extract an image's codes from the parts that the model generated.

    If the codes were generated as text tokens, `first` is the token id of code 0. Missing codes become 0, and
    so do ordinary text tokens among the codes.
    """
    for part in parts:
        if isinstance(part, ImagePart):
            return np.asarray(part.targets, np.int64)
    ids = [id_ - first for part in parts if isinstance(part, TextPart) for id_ in part.ids]
    codes = np.zeros(SCHEDULE.tokens, np.int64)
    codes[: len(ids)] = np.maximum(ids, 0)
    return codes


def solve(how: str, seed: int) -> dict[str, float]:
    """Return the fraction of riddle prompts for which the `builtin` model generates the correct image.

    `how` is a key of `MODES`, and says whether the model reasons in text before it generates the image.
    """
    generator, sampling = shipped()
    scenes = (Truth.model_validate_json(make_sample(seed + 1, n, SIZE).truth) for n in count())
    right = []
    for number, truth in enumerate(islice((t for t in scenes if t.tag == "single_object"), RIDDLES)):
        ask = Ask(riddle(truth, seed + 1, number)[0], mode=MODES[how], max_text=MAX_THOUGHT)
        (written,) = generator.write(ask, [seed * RIDDLES + number], sampling)
        drawn = images(written)
        right.append(bool(drawn) and verify(drawn[0], asked_for(truth)).passed)
    print(how, seed, mean(right), flush=True)
    return {"accuracy": round(mean(right), 3)}


def asked_for(truth: Truth) -> Truth:
    """Reduce a single-shape scene's ground truth to the facts that a riddle gives.

    The shape's kind and colour are kept. Its size and the background are dropped.
    """
    include = tuple(clause.model_copy(update={"size": None}) for clause in truth.include)
    return truth.model_copy(update={"include": include, "background": None})


def shipped() -> tuple[Generator, Sampling]:
    """Load the `builtin` model, and return its generator and its default sampling settings."""
    folder = find_exported("builtin")
    settings = read_exported(folder)
    level = settings.levels[settings.level]
    models = f"{folder}/transformer", f"{folder}/decoder"
    return Generator.load(*models, level, settings.text_tokenizer), settings.sampling


def show(figures: Mapping[str, Sequence[Mapping[str, float]]]) -> bytes:
    """Render a chart for each metric, with a bar for each trial's mean and a dot for each seed."""
    measures = [measure for measure in TITLES if measure in next(iter(figures.values()))[0]]
    figure = new_figure(9, 1 + 0.35 * len(figures))
    (charts,) = figure.subplots(1, len(measures), sharey=True, squeeze=False)
    for axes, measure in zip(charts, measures, strict=True):
        for row, runs in enumerate(figures.values()):
            found = [run[measure] for run in runs]
            axes.barh(row, mean(found), color=BLUE, height=0.6)
            axes.scatter(found, [row] * len(found), color=ORANGE, edgecolors=INK, s=28, zorder=3)
        dress(axes, TITLES[measure])
    charts[0].set_yticks(range(len(figures)), list(figures))
    charts[0].invert_yaxis()
    return encode_figure(figure)


if __name__ == "__main__":
    main()
