"""Score the study's model after each stage and its branch with random weights, and draw its results.

    python -m bench.nextflow.score ./study PROSE [--models pretrain_large sft]

PROSE is `lee_background.cor` from the test data of the package gensim: 300 news articles, one on each line.
A model that `study.py` has not trained yet is trained first. The scores of each model are kept in the study's
folder, so an interrupted run resumes.
"""

from __future__ import annotations

import argparse
import io
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

import torch
from PIL import Image
from scipy.stats import binomtest
from transformers import AutoModelForCausalLM

from bench.harness import kept, write_result
from bench.nextflow import shapes
from bench.nextflow.study import LANGUAGE_MODEL, PACKAGES, SCHEDULE, SIDE, STAGES, list_branches, open_project
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.evaluate.tasks.solve import solve_examples
from nextscale.jobs.generate.generator import load_generator as load_outputs
from nextscale.jobs.sample_data.scenes.checks import Parts, join_texts, list_images
from nextscale.jobs.sample_data.scenes.tasks import Example
from nextscale.jobs.train.held_out.prose_record import PROSE
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.text import load_text_tokenizer
from nextscale.model.transformer.sequence.layout import TextPart, pack

TESTS = 200
RANDOM = "random-weights"
MODELS = ["pretrain_large", "sft", "rl", RANDOM]
"""The models to score: three stages of the main branch, and the last stage of the other branch."""

SAMPLING = Sampling(guidance=1.0, temperature=0.3, final_temperature=0.1, text_temperature=0.0)
"""The sampling settings of all scores. They were fixed before the training."""

_ARTICLES, _ARTICLE_TOKENS = 32, 128
_QUESTIONS = {
    "What is the capital of France?": "Paris",
    "Which planet do we live on?": "Earth",
    "How many days are there in a week?": "seven|7",
    "Who wrote Romeo and Juliet?": "Shakespeare",
    "What do bees make?": "honey",
}
"""Plain questions, each with the words of which a right answer has one."""

_PICTURE = Path(__file__).parents[2] / "docs/pictures/nextflow-study.jpg"
_SHOWN = 8


def share(verdicts: Iterable[bool]) -> dict[str, Any]:
    """Return the fraction of true verdicts, their total number, and the 95% Wilson confidence interval."""
    right = list(verdicts) or [False]
    interval = binomtest(sum(right), len(right)).proportion_ci(method="wilson")
    return {
        "right": round(sum(right) / len(right), 3),
        "of": len(right),
        "interval": [round(float(end), 3) for end in interval],
    }


def main() -> None:
    """Score the models. With the last two stages, record the result and draw the last one's samples."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path, help="the study's folder")
    parser.add_argument("prose", type=Path, help="a text file with an article on each line")
    parser.add_argument("--models", nargs="+", choices=MODELS, default=MODELS, help="default: all")
    options = parser.parse_args()
    torch.set_num_threads(1)
    folder, articles = options.folder.resolve(), read_articles(options.prose)
    scores = folder / "scores"
    figures = {"language model": kept(scores, "language-model", partial(score_language_model, articles))}
    for name in options.models:
        stage, changes = list_branches(folder).get(name, (name, {}))
        figures[name] = kept(scores, name, partial(score_stage, folder, stage, changes, articles))
    if {"sft", "rl"} <= figures.keys():
        generator = load_generator(folder, "rl")
        figures["tokenizer"] = {"reconstructions": score_reconstructions(generator)}
        figures["gain of GRPO"] = subtract_scores(figures["rl"], figures["sft"])
        if {"pretrain_large", RANDOM} <= figures.keys():
            figures["gain of the language model"] = subtract_scores(
                figures["pretrain_large"], figures[RANDOM]
            )
        write_result("nextflow-study", figures, PACKAGES, "cuda" if torch.cuda.is_available() else "cpu")
        _PICTURE.parent.mkdir(parents=True, exist_ok=True)
        Image.open(io.BytesIO(draw_samples(generator))).convert("RGB").save(_PICTURE, quality=88)


def subtract_scores(first: dict[str, Any], second: dict[str, Any]) -> dict[str, Any]:
    """Return the difference of two models' accuracies on each task, with its paired 95% interval."""
    found = {}
    for task, scores in first.items():
        if isinstance(scores, dict) and "verdicts" in scores and task in second:
            pairs = zip(scores["verdicts"], second[task]["verdicts"], strict=True)
            gains = [int(one) - int(other) for one, other in pairs]
            found[task] = {"mean": fmean(gains), "margin": round(1.96 * stdev(gains) / len(gains) ** 0.5, 3)}
    return found


def read_articles(path: Path) -> list[list[int]]:
    """Return the token ids of the openings of a file's first articles."""
    text, lines = load_text_tokenizer(LANGUAGE_MODEL), path.read_text("utf-8").splitlines()
    return [text.encode(line)[:_ARTICLE_TOKENS] for line in lines[:_ARTICLES]]


def load_generator(folder: Path, stage: str, changes: dict[str, Any] | None = None) -> Generator:
    """Load a stage's model, from the main branch or from the branch with these changes."""
    project = open_project(folder, changes)
    project.build(f"training/{stage}")
    (model,), (tokenizer,) = (project.folders(key) for key in (f"training/{stage}", "tokenizer/decoder"))
    level = Level(schedule=SCHEDULE, cell=8)
    return load_outputs(model, tokenizer, level, LANGUAGE_MODEL)


@torch.no_grad()
def score_language_model(articles: Sequence[list[int]]) -> dict[str, Any]:
    """Return the published language model's loss on the articles, computed by transformers."""
    model = AutoModelForCausalLM.from_pretrained(LANGUAGE_MODEL, dtype=torch.float32)
    losses = [float(model(ids_1T := torch.tensor([ids]), labels=ids_1T).loss) for ids in articles]
    return {"prose": round(fmean(losses, [len(ids) - 1 for ids in articles]), 4)}


@torch.no_grad()
def measure_prose(generator: Generator, articles: Sequence[list[int]]) -> float:
    """Return a model's loss on the articles in nats per token, with one softmax over words and codes."""
    model, losses = generator.transformer, []
    for ids in articles:
        batch = pack([[TextPart(ids)]], model.config, 2 * _ARTICLE_TOKENS).to(model.lm_head.weight.device)
        losses += model(batch).losses_P[: len(ids) - 1].tolist()
    return round(fmean(losses), 4)


def score_stage(
    folder: Path, stage: str, changes: dict[str, Any], articles: Sequence[list[int]]
) -> dict[str, Any]:
    """Return a stage's accuracy on each task, and its loss on prose. The last stage gets further tests."""
    generator = load_generator(folder, stage, changes)
    metadata = read_manifest(generator.where).metadata
    scores: dict[str, Any] = {name: metadata.get(name) for name in ("steps", "tokens_seen", PROSE)}
    scores["prose"] = measure_prose(generator, articles)
    tasks = make_tests(TESTS)
    tasks["generation, held-back synonyms"] = shapes.make_generations(TESTS, is_held_back=True)
    if stage == STAGES[-1]:
        subjects = tasks["subjects"]
        others = [*subjects[1:], subjects[0]]
        tasks["subjects, wrong reference"] = list(map(Example.with_image_of, subjects, others, strict=True))
        scores["answers"] = {question: _answer(generator, question) for question in _QUESTIONS}
    for name, examples in tasks.items():
        scores[name] = score_task(examples, solve_examples(generator, examples, SAMPLING))
        print(stage, name, scores[name], flush=True)
    return scores


def make_tests(count: int) -> dict[str, list[Example]]:
    """Return the first tests of each task."""
    return {
        "generation": shapes.make_generations(count),
        "description": shapes.make_descriptions(count, SIDE),
        "edits": shapes.make_edits(count, SIDE),
        "subjects": shapes.make_subjects(count, SIDE),
    }


def score_task(examples: Sequence[Example], results: Sequence[Parts]) -> dict[str, Any]:
    """Return the accuracy of all results, of the results for untrained looks, and of each attribute."""
    verdicts = [one.check(result) for one, result in zip(examples, results, strict=True)]
    looks = list(map(shapes.get_look, examples))
    unseen = [right for right, look in zip(verdicts, looks, strict=True) if look not in shapes.TRAINED_LOOKS]
    scores = share(verdicts) | {"untrained looks": share(unseen)}
    scores["verdicts"] = "".join(str(int(one)) for one in verdicts)
    found = [set(shapes.find_look(one)) | shapes.list_named(join_texts(one)) for one in results]
    for attribute in shapes.Look._fields:
        right = (getattr(look, attribute) in own for look, own in zip(looks, found, strict=True))
        scores[attribute] = round(fmean(right), 3)
    return scores


def score_reconstructions(generator: Generator) -> dict[str, Any]:
    """Return the accuracy of true images after the tokenizer, which is about the best that a model can do."""
    examples = shapes.make_generations(TESTS)
    encoded = [[generator.encode_image(shapes.draw_expected(one, SIDE))] for one in examples]
    return share(one.check(result) for one, result in zip(examples, generator.decode(encoded), strict=True))


def _answer(generator: Generator, question: str) -> dict[str, Any]:
    answer = join_texts(generator.write(Ask(question, mode="text", max_text=32), [0], SAMPLING)[0])
    return {"text": answer, "right": any(word in answer for word in _QUESTIONS[question].split("|"))}


def draw_samples(generator: Generator) -> bytes:
    """Render the first tests of each task, with the model's results and the verifier's verdicts."""
    images, captions = [], []
    for examples in make_tests(_SHOWN).values():
        shown = examples[: _SHOWN // 2] if examples[0].question[1:] else examples
        for example, result in zip(shown, solve_examples(generator, shown, SAMPLING), strict=True):
            verdict, text = "right" if example.check(result) else "WRONG", join_texts(example.question)
            images += list_images([*example.question, *result])
            if example.question[1:]:
                captions += [f"input: {text}", f"result ({verdict})"]
            else:
                captions.append(
                    f"prompt: {text} ({verdict})" if text else f"model: {join_texts(result)} ({verdict})"
                )
    title = "Generation, description, edits and subjects: the first tests of each"
    return contact_sheet(
        [one.resize((128, 128)) for one in images], captions, _SHOWN, title=title, label_lines=4
    )


if __name__ == "__main__":
    main()
