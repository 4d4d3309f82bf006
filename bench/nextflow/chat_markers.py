"""Find out whether the chat format, or its markers' rows, raise a language model's loss on prose.

    python -m bench.nextflow.chat_markers PROSE

SmolLM2-135M trains on the study's shapes and on its own texts, with the settings of `sft` on a CPU, in three
ways that share their data and seeds. PROSE is as for `score.py`. This takes about 35 minutes on one core.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import torch
from torch.nn.functional import pad
from transformers import AutoModelForCausalLM

from bench.harness import write_result
from bench.nextflow import shapes
from bench.nextflow.score import measure_prose, read_articles
from bench.nextflow.study import LANGUAGE_MODEL, PACKAGES, SCHEDULE, SIDE
from nextscale.jobs.common.models.load import load_tokenizer, new_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.generate.replay.settings import ReplayTexts
from nextscale.jobs.train.distillation import Teacher
from nextscale.jobs.train.loader import Batch
from nextscale.model.inference.generator import Generator
from nextscale.model.scales import square
from nextscale.model.text import list_marker_ids, load_text_tokenizer
from nextscale.model.transformer.sequence.layout import TextPart, pack

STEPS, WARMUP_STEPS, RATE, NEW_RATE = 80, 10, 1e-3, 7.5e-4
IMAGES_PER_STEP, TEXT_TOKENS = 4, 64
WAYS = ("plain", "chat, frozen head assumed", "chat")
"""No chat format; distillation that ignores that the markers' rows learn; and the distillation of today."""


@torch.no_grad()
def write_texts() -> list[list[int]]:
    """Let the language model write one text for each step."""
    torch.manual_seed(0)
    model = AutoModelForCausalLM.from_pretrained(LANGUAGE_MODEL, dtype=torch.float32)
    text = load_text_tokenizer(LANGUAGE_MODEL)
    openings = ["The", "In", "A", "It", "When", "We", "On", "This"]
    first_B1 = torch.tensor([text.encode(openings[n % len(openings)])[:1] for n in range(STEPS)])
    length = {"min_new_tokens": TEXT_TOKENS - 1, "max_new_tokens": TEXT_TOKENS - 1}
    texts: list[list[int]] = model.generate(first_B1, do_sample=True, top_k=0, **length).tolist()
    return texts


def train(way: str, texts: Sequence[list[int]], articles: Sequence[list[int]]) -> dict[str, float]:
    """Train in one of `WAYS`, and return the last loss and the loss on prose before, halfway and after."""
    torch.manual_seed(0)
    settings, tokenizer = (
        Model(pretrained=LANGUAGE_MODEL, context_mode="final"),
        load_tokenizer("builtin/decoder"),
    )
    model, text = new_transformer(settings, tokenizer), load_text_tokenizer(LANGUAGE_MODEL)
    model.config = replace(model.config, dialogue=way != "plain")
    model.requires_grad_(False)
    for part in (model.visual, model.visual_head):
        part.requires_grad_(True)
    model.add_lora(64, 64, ["attention", "feed_forward"], seed=0)
    if model.config.dialogue:
        model.train_rows(list_marker_ids(text))
    rows = model.lm_head.trained_ids
    exact_rows = rows if way == "chat" else ()
    teacher = Teacher(settings, ReplayTexts().distillation, ALONE.device, torch.float32, exact_rows)
    engine = start_engine(
        model, ALONE, None, 0.05, 1, new_rate=NEW_RATE / RATE, embedding_rate=0, optimizer="muon"
    )
    schedule = square(SCHEDULE, 8)
    generator = Generator(model, tokenizer, text, (schedule,), schedule, way)
    examples, losses = shapes.make_generations(STEPS * IMAGES_PER_STEP), []
    found = {"prose at 0": measure_prose(generator, articles)}
    for step in range(STEPS):
        documents = []
        for number, one in enumerate(examples[step::STEPS]):
            pair = list(one.question), [shapes.draw_expected(one, SIDE)]
            documents.append(generator.lay_out(*(pair if number % 2 else pair[::-1])))
        packed = pack([*documents, [TextPart(texts[step])]], model.config)
        (packed,) = teacher.annotate([Batch(packed, (*["t2i"] * IMAGES_PER_STEP, "text"), 0)])
        assert packed.offsets_PO is not None
        packed = replace(packed, offsets_PO=pad(packed.offsets_PO, (0, len(rows) - len(exact_rows))))
        rate = RATE * min(1, (step + 1) / WARMUP_STEPS)
        (report,), _ = engine.update([packed], float(packed.weights_T.sum()), rate)
        losses.append(float(report.loss_sum / report.weight_sum))
        if step + 1 in (STEPS // 2, STEPS):
            found[f"prose at {step + 1}"] = measure_prose(generator, articles)
            print(way, found, flush=True)
    return found | {"loss of the last 10 steps": round(fmean(losses[-10:]), 3)}


def main() -> None:
    """Train in each way, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("prose", type=Path, help="a text file with an article on each line")
    articles = read_articles(parser.parse_args().prose)
    torch.set_num_threads(1)
    texts = write_texts()
    write_result("nextflow-chat-markers", {way: train(way, texts, articles) for way in WAYS}, PACKAGES)


if __name__ == "__main__":
    main()
