"""What makes a small model draw better after equal seconds of training on one core, tried on the drawn world.

    python bench/findings.py order        scale by scale against code by code
    python bench/findings.py inputs       residual against accumulated inputs, also with self-correction
    python bench/findings.py experts      dense against experts of equal compute, by pictures seen
    python bench/findings.py riddles      the builtin model, with and without thinking first
    python bench/findings.py recipe       choices that a recipe has to make
    python bench/findings.py sampling     the builtin model, by guidance and temperature

Each writes a results file, the first four a picture. Every training runs on one thread, timed in processor
seconds. It is judged by how well it predicts the codes of unseen pictures, and by the share of its own
pictures of single shapes that show exactly what a prompt asks for.
"""

from __future__ import annotations

import argparse
import io
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import count, islice
from multiprocessing import get_context
from pathlib import Path
from statistics import mean
from typing import Any, Literal, get_args

import numpy as np
import numpy.typing as npt
import torch
from harness import write_result
from PIL import Image
from torch import Tensor

from nextscale.jobs.charts.style import BLUE, INK, ORANGE, dress, encode_figure, new_figure
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.generation.generator import Ask, Generator
from nextscale.jobs.generation.output_files import Mode, images
from nextscale.jobs.media.tensors import to_images, to_tensor
from nextscale.jobs.models.exported import find_exported, read_exported
from nextscale.jobs.models.load import load_text, load_tokenizer
from nextscale.jobs.scenes.prompts import Prompt, random_prompts
from nextscale.jobs.scenes.riddles import riddle
from nextscale.jobs.scenes.sample import make_sample
from nextscale.jobs.scenes.truth import Truth
from nextscale.jobs.scenes.verify import verify
from nextscale.jobs.train.loop import learning_rate
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.text import TextTokenizer
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.codebook import fit_codebook
from nextscale.model.tokenizer.quantizer import SharedQuantizer
from nextscale.model.tokenizer.tokenizer import Correction, draw_ranks
from nextscale.model.transformer.config import InputFeatures, TransformerConfig
from nextscale.model.transformer.cost import flops_per_position
from nextscale.model.transformer.experts import load_figures
from nextscale.model.transformer.generate import generate
from nextscale.model.transformer.layout import ImagePart, Part, TextPart, pack
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.writer import Request

PACKAGES = ["torch"]
PICTURES = Path(__file__).parents[1] / "docs/pictures"

SIZE, CELL = 64, 8
SCENES, HELD_OUT, ENCODED_AT_ONCE, FITTED = 8000, 200, 100, 600
WARMUP = 0.02
"""Share of the time that the learning rate rises."""
RESOLUTION = 1_000_000
"""Steps of the schedule, which follows the clock."""
PROMPTS, DRAWN_AT_ONCE = 120, 40
TEMPERATURES = (0.6, 0.2)
"""Each model is sampled with all, and judged by its best one."""
SEEN = (700, 1400, 2100, 2800)
"""The numbers of pictures after which a training of equal length in pictures is judged."""
RIDDLES, MAX_THOUGHT = 120, 120
"""How many are asked, about scenes with one shape, and the length of what is written before the picture."""
TITLES = {"accuracy": "Pictures that are right", "nats_per_picture": "Nats per picture (less is better)"}


@dataclass(frozen=True)
class Trial:
    """How a training differs from the others."""

    order: Literal["scales", "codes"] = "scales"
    """Whether a picture's codes are predicted a scale at a time, or one at a time like text."""
    inputs: InputFeatures = "accumulated"
    hidden: int = 192
    layers: int = 4
    batch: int = 8
    rate: float = 2e-3
    final_rate: float = 0.05
    """As a share of `rate`."""
    scenes: int = SCENES
    sides: tuple[int, ...] = (1, 2, 3, 4, 6, 8)
    codes: int | None = None
    """The size of a new codebook, fitted by k-means between the builtin encoder and decoder."""
    corrected: float = 0.0
    """Share of the input codes that are one of the four nearest (self-correction)."""
    one_shape: float = 0.0
    """Share of the time, from the start, in which it sees only scenes with one shape."""
    described: float = 0.0
    """Share of the documents in which the caption follows the picture."""
    experts: int = 0
    active_experts: int = 0

    @property
    def schedule(self) -> ScaleSchedule:
        """Of its pictures."""
        return square(self.sides, CELL)


ONE_SHAPE = Trial(one_shape=1, batch=4)
TRIALS = {
    "order": {"scale by scale": ONE_SHAPE, "code by code": replace(ONE_SHAPE, order="codes")},
    "inputs": {
        f"{inputs}{words}": replace(ONE_SHAPE, inputs=inputs, codes=1024, corrected=share)
        for inputs in get_args(InputFeatures)
        for words, share in (("", 0.0), (", self-correction", 0.6))
    },
    "recipe": {
        "baseline": Trial(),
        "64 codes": Trial(codes=64),
        "4 scales": Trial(sides=(1, 2, 4, 8)),
        "hidden 128": Trial(hidden=128),
        "8 layers": Trial(layers=8),
        "batches of 4": Trial(batch=4),
        "learning rate 7e-4": Trial(rate=7e-4),
        "learning rate 5e-3": Trial(rate=5e-3),
        "constant learning rate": Trial(final_rate=1),
        "500 scenes": Trial(scenes=500),
        "one shape first": Trial(one_shape=0.5),
        "a third descriptions": Trial(described=1 / 3),
    },
}

EXPERTS = {"dense": ONE_SHAPE, "2 of 8 experts": replace(ONE_SHAPE, experts=8, active_experts=2)}

MODES: dict[str, Mode] = {"drawn at once": "picture", "solved first": "think"}

SAMPLINGS = {
    f"guidance {guidance}, temperature {temperature} to {final}": Sampling(
        guidance=guidance, temperature=temperature, final_temperature=final
    )
    for guidance, temperature, final in [
        (1.0, 1.0, 1.0), (1.0, 0.8, 0.1), (1.3, 0.8, 0.1), (1.3, 0.8, 0.8), (1.3, 0.3, 0.1), (3.0, 0.8, 0.1),
    ]
}  # fmt: skip
"""Ways to sample from the model that comes with this package."""


@dataclass(frozen=True)
class World:
    """Scenes before they are quantised. The last `HELD_OUT` are not trained on."""

    captions: list[str]
    features_NChw: npt.NDArray[np.float32]
    is_single_N: npt.NDArray[np.bool_]


Scenes = list[tuple[TextPart, ImagePart]]


def main() -> None:
    """Run every trial of a study with every seed; write the result and its picture."""
    options = parse()
    study, settings = options.study, {"seeds": options.seeds, "prompts": PROMPTS}
    calls: dict[str, Callable[[int], dict[str, Any]]]
    if study == "riddles":
        calls = {how: partial(solve, how) for how in MODES}
    elif study == "sampling":
        calls = {name: partial(sampled_well, sampling) for name, sampling in SAMPLINGS.items()}
    elif study == "experts":
        world = draw_world()
        calls = {name: partial(follow, world, trial) for name, trial in EXPERTS.items()}
        settings |= {"first_trial": asdict(ONE_SHAPE)}
    else:
        world, trials = draw_world(), TRIALS[study]
        calls = {name: partial(run, world, trial, options.seconds) for name, trial in trials.items()}
        settings |= {"seconds": options.seconds, "first_trial": asdict(next(iter(trials.values())))}
    with ProcessPoolExecutor(options.processes, get_context("spawn"), torch.set_num_threads, (1,)) as pool:
        running = {name: pool.map(call, range(options.seeds)) for name, call in calls.items()}
        figures = {name: list(found) for name, found in running.items()}
    write_result(f"findings-{study}", {"settings": settings, "trials": figures}, PACKAGES)
    if study not in ("recipe", "sampling"):
        chart = show_curves(figures) if study == "experts" else show(figures)
        (PICTURES / f"findings-{study}.png").write_bytes(chart)


def parse() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "study", nargs="?", default="order", choices=[*TRIALS, "experts", "riddles", "sampling"]
    )
    parser.add_argument("--seconds", type=float, default=120, help="of each training")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--processes", type=int, default=2, help="trainings side by side")
    return parser.parse_args()


@torch.no_grad()
def draw_world() -> World:
    """Draw and encode the scenes that all trainings share."""
    tokenizer = load_tokenizer("builtin/decoder")
    samples = [make_sample(0, index, SIZE) for index in range(SCENES + HELD_OUT)]
    features = []
    for start in range(0, len(samples), ENCODED_AT_ONCE):
        pictures = [Image.open(io.BytesIO(s.png)) for s in samples[start : start + ENCODED_AT_ONCE]]
        features.append(tokenizer.features(to_tensor(pictures)).numpy())
    is_single = [Truth.model_validate_json(sample.truth).tag == "single_object" for sample in samples]
    return World([sample.caption for sample in samples], np.concatenate(features), np.array(is_single))


@torch.no_grad()
def tokenise(world: World, trial: Trial, text: TextTokenizer) -> tuple[ImageTokenizer, Scenes]:
    """A trial's image tokenizer, and all scenes in its codes."""
    tokenizer, generator = load_tokenizer("builtin/decoder"), torch.Generator().manual_seed(0)
    features_NChw, schedule = torch.from_numpy(world.features_NChw), trial.schedule
    if trial.codes:
        torch.manual_seed(0)
        tokenizer.config = replace(tokenizer.config, codebook_size=trial.codes)
        tokenizer.quantizer = SharedQuantizer(tokenizer.config)
        fit_codebook(tokenizer.quantizer, features_NChw[:FITTED], schedule, generator)
    pictures = []
    for start in range(0, len(features_NChw), ENCODED_AT_ONCE):
        correction = Correction(share=trial.corrected if start < SCENES else 0, top_k=4)
        ranks = draw_ranks(schedule, correction, [generator] * ENCODED_AT_ONCE)
        found = tokenizer.quantizer(features_NChw[start : start + ENCODED_AT_ONCE], schedule.grids, ranks)
        pairs = zip(torch.cat(found.nearest, 1).numpy(), torch.cat(found.chosen, 1).numpy(), strict=True)
        pictures += [ImagePart(schedule, targets=targets, inputs=inputs) for targets, inputs in pairs]
    return tokenizer, list(zip((TextPart(text.encode(one)) for one in world.captions), pictures, strict=True))


def run(world: World, trial: Trial, seconds: float, seed: int) -> dict[str, Any]:
    """Train and judge one model."""
    text = load_text("builtin")
    tokenizer, scenes = tokenise(world, trial, text)
    model = new_model(trial, seed, text, tokenizer)
    *_, steps = train(model, scenes, world, trial, seed, lambda _, spent: spent / seconds, text)
    found = {"steps": steps, "pictures": steps * trial.batch}
    measured = found | assess(model, scenes, world, trial, text, tokenizer)
    print(trial, seed, measured, flush=True)
    return measured


def follow(world: World, trial: Trial, seed: int) -> dict[str, Any]:
    """Train one model on a number of pictures, and judge it on the way."""
    text = load_text("builtin")
    tokenizer, scenes = tokenise(world, trial, text)
    model = new_model(trial, seed, text, tokenizer)
    curve, seconds, start = [], 0.0, time.process_time()
    for steps in train(model, scenes, world, trial, seed, lambda n, _: n * trial.batch / SEEN[-1], text):
        if steps * trial.batch in SEEN:
            seconds += time.process_time() - start
            found = {"pictures": steps * trial.batch, "seconds": round(seconds, 1)}
            curve.append(found | assess(model, scenes, world, trial, text, tokenizer))
            print(trial, seed, curve[-1], flush=True)
            start = time.process_time()
    weights = sum(weight.numel() for weight in model.parameters())
    return {"weights": weights, "flops_per_position": flops_per_position(model.config), "curve": curve}


def assess(
    model: NextScaleTransformer,
    scenes: Scenes,
    world: World,
    trial: Trial,
    text: TextTokenizer,
    tokenizer: ImageTokenizer,
) -> dict[str, float]:
    """How well a model predicts and draws, and how evenly unseen scenes use its experts."""
    asked = random_prompts(1, PROMPTS, ("single_object", "colors"))
    accuracy = {t: judge(model, trial, text, tokenizer, asked, t) for t in TEMPERATURES}
    best = max(accuracy, key=lambda temperature: accuracy[temperature])
    unseen = [scenes[n] for n in range(SCENES, len(scenes)) if trial.one_shape < 1 or world.is_single_N[n]]
    found = {
        "nats_per_picture": round(unseen_loss(model, unseen, trial, text), 1),
        "accuracy": round(accuracy[best], 3),
        "temperature": best,
    }
    if trial.experts:
        with torch.no_grad():
            loads_LX = model(pack(unseen, model.config)).loads_LX
        found |= {name: round(load, 2) for name, load in load_figures(loads_LX).items()}
    return found


def new_model(
    trial: Trial, seed: int, text: TextTokenizer, tokenizer: ImageTokenizer
) -> NextScaleTransformer:
    """A transformer with random weights. Codes that are predicted like text are further text ids."""
    torch.manual_seed(seed)
    codes = tokenizer.config.codebook_size
    config = TransformerConfig.preset(
        "tiny",
        text_vocabulary=text.size + (codes if trial.order == "codes" else 0),
        codebook_size=codes,
        codebook_width=tokenizer.config.codebook_width,
        end_id=text.end_id,
    )
    sizes = {"hidden": trial.hidden, "heads": trial.hidden // 64, "intermediate": trial.hidden * 8 // 3}
    sizes |= {"experts": trial.experts, "active_experts": trial.active_experts}
    model = NextScaleTransformer(
        replace(config, **sizes, layers=trial.layers, input_features=trial.inputs)  # type: ignore[arg-type]
    )
    model.set_codebook(tokenizer.codebook())
    return model


def train(
    model: NextScaleTransformer,
    scenes: Scenes,
    world: World,
    trial: Trial,
    seed: int,
    done: Callable[[int, float], float],
    text: TextTokenizer,
) -> Iterator[int]:
    """Train, and count the steps. `done` is the share of the training after steps and processor seconds."""
    rng = np.random.default_rng(seed)
    optimizer = torch.optim.AdamW(model.parameters(), trial.rate, (0.9, 0.95), weight_decay=0.05, fused=True)
    start, steps = time.process_time(), 0
    while (share := done(steps, time.process_time() - start)) < 1:
        seen = np.flatnonzero(world.is_single_N[: trial.scenes] | (share >= trial.one_shape))
        documents: list[list[Part]] = [
            [replace(picture, loss=False), caption]
            if rng.random() < trial.described
            else [caption, in_order(picture, trial, text)]
            for caption, picture in (scenes[n] for n in rng.choice(seen, trial.batch))
        ]
        report = model(pack(documents, model.config))
        optimizer.zero_grad()
        torch.autograd.backward(report.loss_sum / report.weight_sum)
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        rate = learning_rate(
            int(share * RESOLUTION), RESOLUTION, trial.rate, int(WARMUP * RESOLUTION), trial.final_rate
        )
        for group in optimizer.param_groups:
            group["lr"] = rate
        optimizer.step()
        steps += 1
        yield steps


def in_order(picture: ImagePart, trial: Trial, text: TextTokenizer) -> Part:
    """A picture as a trial predicts it."""
    return TextPart(picture.targets + text.size) if trial.order == "codes" else picture


@torch.no_grad()
def unseen_loss(model: NextScaleTransformer, scenes: Scenes, trial: Trial, text: TextTokenizer) -> float:
    """Nats that the codes of an unseen picture take, given its caption."""
    documents = (
        [replace(caption, loss=False), in_order(picture, trial, text)] for caption, picture in scenes
    )
    return mean(float(model(pack([document], model.config)).losses_P.sum()) for document in documents)


def judge(
    model: NextScaleTransformer,
    trial: Trial,
    text: TextTokenizer,
    tokenizer: ImageTokenizer,
    asked: Sequence[Prompt],
    temperature: float,
) -> float:
    """The share of pictures that show exactly what was asked for."""
    right = []
    for start in range(0, len(asked), DRAWN_AT_ONCE):
        some = asked[start : start + DRAWN_AT_ONCE]
        codes = write(model, trial, text, [one.text for one in some], temperature)
        pictures = to_images(tokenizer.decode(codes, trial.schedule))
        right += [verify(image, one.truth).passed for image, one in zip(pictures, some, strict=True)]
    return mean(right)


def write(
    model: NextScaleTransformer, trial: Trial, text: TextTokenizer, asked: Sequence[str], temperature: float
) -> Tensor:
    """The codes [B, tokens] of a picture for each text."""
    like_text = trial.order == "codes"
    requests = [
        Request(
            seed=seed,
            context=(TextPart(text.encode(one), loss=False),),
            schedule=None if like_text else trial.schedule,
            images=0 if like_text else 1,
            text_first=like_text,
            max_text=trial.schedule.tokens,
        )
        for seed, one in enumerate(asked)
    ]
    sampling = SamplingOptions(guidance=1.0, temperature=temperature, final_temperature=min(temperature, 0.1))
    written = generate(model, requests, sampling, TextSampling(temperature=temperature))
    return torch.from_numpy(
        np.stack([codes_of(parts, trial, text.size if like_text else 0) for parts in written])
    )


def codes_of(parts: Sequence[Part], trial: Trial, first: int) -> np.ndarray[Any, np.dtype[np.int64]]:
    """The codes of a written picture; those that the model left out are 0, and text in between is, too."""
    for part in parts:
        if isinstance(part, ImagePart):
            return np.asarray(part.targets, np.int64)
    ids = [id_ - first for part in parts if isinstance(part, TextPart) for id_ in part.ids]
    codes = np.zeros(trial.schedule.tokens, np.int64)
    codes[: len(ids)] = np.maximum(ids, 0)
    return codes


def sampled_well(sampling: Sampling, seed: int) -> dict[str, float]:
    """The share of right pictures of the model that comes with this package."""
    generator, _ = shipped()
    right = [
        verify(generator.sample(prompt.text, [number], sampling)[0], prompt.truth).passed
        for number, prompt in enumerate(random_prompts(seed + 1, PROMPTS))
    ]
    return {"accuracy": round(mean(right), 3)}


def solve(how: str, seed: int) -> dict[str, float]:
    """The share of riddles that the model that comes with this package draws right."""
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
    """What a riddle says of a scene with one shape: its kind and colour, but not its size and background."""
    include = tuple(clause.model_copy(update={"size": None}) for clause in truth.include)
    return truth.model_copy(update={"include": include, "background": None})


def shipped() -> tuple[Generator, Sampling]:
    """The model that comes with this package, and how to sample from it."""
    folder = find_exported("builtin")
    settings = read_exported(folder)
    level = settings.levels[settings.level]
    models = f"{folder}/transformer", f"{folder}/decoder"
    return Generator.load(*models, level, settings.text_tokenizer), settings.sampling


def show(figures: Mapping[str, Sequence[Mapping[str, float]]]) -> bytes:
    """A chart for each measure, with a bar for the mean of each trial and a dot for each seed."""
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


def show_curves(figures: Mapping[str, Sequence[Mapping[str, Any]]]) -> bytes:
    """A chart for each measure by pictures seen: a line for the mean of each trial, a dot for each seed."""
    figure = new_figure(9, 3.2)
    for axes, (measure, title) in zip(figure.subplots(1, len(TITLES)), TITLES.items(), strict=True):
        for (name, runs), colour in zip(figures.items(), (BLUE, ORANGE), strict=True):
            found = np.array([[point[measure] for point in run["curve"]] for run in runs])
            axes.plot(SEEN, found.mean(0), color=colour, label=name)
            axes.plot(SEEN, found.T, "o", color=colour, markersize=4, alpha=0.6)
        axes.set(xlabel="pictures seen", xticks=SEEN)
        dress(axes, title)
    axes.legend(frameon=False)
    return encode_figure(figure)


if __name__ == "__main__":
    main()
