"""The job that trains the semantic encoder, a SigLIP2, on the filtered and captioned images of all drops.

Shapes: B batch, N images, H W pixels, T positions of a text, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path

import pyarrow as pa
import torch
from open_clip.loss import SigLipLoss
from torch import Tensor, nn
from transformers import Siglip2Model

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import SPLIT
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.encoders.encoder import TrainedOn
from nextscale.jobs.common.media.tensors import computing_on, mixed_precision
from nextscale.jobs.common.models.load import preset_config, published_folder
from nextscale.jobs.common.training.launching.out_of_memory import for_whole_batch
from nextscale.jobs.common.training.launching.workers import run_loop
from nextscale.jobs.common.training.loop import (
    Task,
    ends_on_shared_error,
    learning_rate,
    task_of,
    train_to_end,
)
from nextscale.jobs.common.training.optimizers.muon import Muon
from nextscale.jobs.common.training.plain_trainer import (
    PlainTrainer,
    moments,
    restore_moments,
    update_weights,
)
from nextscale.jobs.common.training.process_group import Ending, World
from nextscale.jobs.common.training.reporting.publish import (
    Row,
    commit_training,
    is_trained,
    to_rows,
)
from nextscale.jobs.curate.catalogue import set_column
from nextscale.jobs.curate.redaction.apply import redact
from nextscale.jobs.tokenize.semantic.dataset import (
    Captioned,
    Drop,
    Pairs,
    batches,
    find_captioned,
    read_pairs,
)
from nextscale.jobs.tokenize.semantic.settings import SemanticSettings
from nextscale.jobs.tokenize.tokenizer.dataset import hold_out
from nextscale.model.exports.text_loading import load_text
from nextscale.model.images.tensors import to_images
from nextscale.model.semantic import (
    CONTEXT,
    embed_images,
    embed_texts,
    load_semantic_encoder,
    new_semantic_encoder,
    save_semantic_encoder,
    start_from_data,
)
from nextscale.model.text import without_added_markers

MOMENTUM = 0.95
BETAS = (0.9, 0.95)
WEIGHT_DECAY = 1e-4
GRADIENT_CLIP = 1.0
FINAL_LEARNING_RATE = 0.0
"""The learning rate at the end of the training, as a fraction of the peak."""

SHOWN = 24
"""The number of held-out images shown on the contact sheet."""

_LEAST_CAPTIONS = 2
_TEXT_ROWS = "text_model.embeddings.token_embedding.weight"


def run(spec: JobSpec[SemanticSettings], report: Reporter) -> Manifest:
    """Train the semantic encoder, and return the manifest of the output.

    A killed run resumes from its last checkpoint, and ends with the same weights.

    Raises:
        UserError: there are too few captioned images, the image side is not a multiple of the preset's patch
            size, or the training diverges.
    """
    if not is_trained(Output(spec.output)):
        side, patch = spec.settings.semantic.side, preset_config(spec.settings.preset).stride
        if side % patch:
            what = f"{side} pixels are not a multiple of the preset's patch size, {patch}"
            raise UserError(what, "recipe, tokenizer.semantic.side", "Set it to a multiple")
        task = task_of(spec)
        found, trained, _ = _find_and_split(task)
        captions = found.rows["caption"].to_pylist()
        different = len({captions[number] for number in trained})
        if different < _LEAST_CAPTIONS:
            raise UserError(
                f"{different} different captions are too few to train a semantic encoder",
                "semantic encoder training",
                "Add captioned images, or set tokenizer.semantic.pretrained to a published encoder",
            )
        advice = partial(for_whole_batch, "tokenizer.semantic.batch_size")
        run_loop(train, task, 1, spec.resources, spec.output, report, less_memory=advice)
    return commit_training(spec, report, "Sigmoid loss of the semantic encoder", "loss")


def _find_and_split(task: Task[SemanticSettings]) -> tuple[Captioned, list[int], list[int]]:
    """Return the selected captioned images, their training indices and their held-out indices."""
    key, column = ("t2i/captioned", "text") if "t2i/captioned" in task.inputs else ("t2i/filtered", "caption")
    folders = zip(task.inputs[key], task.inputs["t2i/scored"], strict=True)
    found = find_captioned([Drop(*pair, column) for pair in folders], task.settings.semantic.pictures)
    if redaction := task.settings.redact:
        captions = [redact(caption, redaction) for caption in found.rows["caption"].to_pylist()]
        found = replace(found, rows=set_column(found.rows, "caption", captions, pa.string()))
    return found, *hold_out(found.rows["sample_id"].to_pylist(), found.rows[SPLIT].to_pylist())


@ends_on_shared_error
def train(world: World, task: Task[SemanticSettings]) -> Ending:
    """Train the semantic encoder from the newest checkpoint to the last step, then evaluate and publish it.

    Returns:
        The loop's `Ending`, which is an error if the training diverges.
    """
    settings = task.settings.semantic
    with computing_on(settings.threads):
        return train_to_end(world, SemanticTrainer(world, task), settings.steps, settings.checkpoint_every)


class SemanticTrainer(PlainTrainer):
    """The `Trainer` of the semantic encoder, which runs in a single process."""

    def __init__(self, world: World, task: Task[SemanticSettings]) -> None:
        super().__init__(world, task, "semantic encoder training")
        self._task, self._settings = task, task.settings.semantic
        self._found, trained, held_out = _find_and_split(task)
        text = load_text(task.settings.text_tokenizer)
        pairs = read_pairs(self._found.rows, self._settings.side, text)
        self._trained, self._held_out = pairs.select(trained), pairs.select(held_out)
        self._saved = self.checkpoints.load_newest(self._settings.steps)
        start_from = self._settings.start_from
        weights = self._saved.tensors if self._saved else _weights_of(start_from) if start_from else None
        if (
            weights and len(weights[_TEXT_ROWS]) < text.size
        ):  # These weights have no rows for the chat markers.
            text = without_added_markers(text)
        config = preset_config(task.settings.preset)
        self._encoder: Siglip2Model = new_semantic_encoder(config, text, task.seed).train()
        self._size = min(self._settings.batch_size, len(set(self._trained.captions)))
        if weights is None:
            first = next(self._batches(range(1)))
            start_from_data(self._encoder, self._trained.images(first), self._trained.ids_NT[first])
        elif self._saved:
            self._encoder.load_state_dict({name: weights[name] for name in self._encoder.state_dict()})
        else:
            with _blame_start_from(start_from):
                self._encoder.load_state_dict(weights)
        self._encoder.to(world.device)
        self._optimizers = _optimizers(self._encoder, self._settings.learning_rate)

    def resume(self) -> list[Row]:
        """Restore the optimizer state from the newest checkpoint, if any, and return the metrics so far."""
        if self._saved is None:
            return []
        for optimizer in self._optimizers:
            restore_moments(self._encoder, optimizer, self._saved.tensors)
        return to_rows(self._saved.metrics)

    def _batches(self, steps: range) -> Iterator[list[int]]:
        """Return an iterator over the image indices of each step's batch."""
        every = batches(self._trained.captions, self._size, self._task.seed)
        return islice(every, steps.start, steps.stop)

    def load(self, steps: range) -> Generator[tuple[Tensor, Tensor]]:
        """Yield the images and the caption token ids for each step."""
        return ((self._trained.images(n), self._trained.ids_NT[n]) for n in self._batches(steps))

    def step(self, step: int, data: tuple[Tensor, Tensor], most_norm: float) -> Row:
        """Run one training step with the sigmoid loss, and return its metrics."""
        s, (images_B3HW, ids_BT) = self._settings, data
        rate = learning_rate(step, s.steps, s.learning_rate, s.warmup_steps, FINAL_LEARNING_RATE)
        with mixed_precision(self._world.device):
            images_BD = embed_images(self._encoder, images_B3HW.to(self._world.device))
            texts_BD = embed_texts(self._encoder, ids_BT.to(self._world.device))
        loss = sigmoid_loss(self._encoder, images_BD.float(), texts_BD.float())
        torch.autograd.backward(loss)
        norm = update_weights(self._encoder.parameters(), self._optimizers, rate, GRADIENT_CLIP, most_norm)
        return {"step": step + 1, "learning_rate": rate, "gradient_norm": norm, "loss": loss.item()}

    def speed(self, _row: Row, seconds: float) -> Row:
        """Return a step's throughput in images per second."""
        return {"pictures_per_second": self._size / seconds}

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Yield the tensors to checkpoint: the encoder's weights and the state of its optimizers."""
        yield from self._encoder.state_dict().items()
        for optimizer in self._optimizers:
            yield from moments(self._encoder, optimizer)

    def publish(self, rows: list[Row]) -> None:
        """Evaluate the encoder on the held-out pairs, and publish it followed by the receipt."""
        self._encoder.eval()
        first = {caption: n for n, caption in reversed(list(enumerate(self._held_out.captions)))}
        figures = evaluate(self._encoder, self._held_out.select(sorted(first.values())), self._output)
        figures["parameters"] = sum(p.numel() for p in self._encoder.parameters())
        kept = len(self._trained)
        rejected = {
            "no_caption": self._found.no_caption,
            "beyond_limit": self._found.beyond_limit,
            "held_out": len(self._held_out),
        }
        counts = Counts(total=kept + sum(rejected.values()), kept=kept, rejected=rejected)
        self._publish(self._save, rows, counts, figures)

    def _save(self, folder: str) -> None:
        save_semantic_encoder(self._encoder, folder)
        TrainedOn(self._task.settings.text_tokenizer, CONTEXT, self._settings.side).save(Path(folder))


def _weights_of(name: str) -> dict[str, Tensor]:
    """Load the state dict of the semantic encoder called `name`, which the training starts from."""
    with _blame_start_from(name), published_folder(name) as folder:
        return dict(load_semantic_encoder(folder).state_dict())


@contextmanager
def _blame_start_from(name: str | None) -> Iterator[None]:
    """Report a failure to load the initial encoder as a one-line `UserError` about `start_from`.

    The encoder may be missing, or may have a different preset or text tokenizer.
    """
    try:
        yield
    except (ValueError, RuntimeError) as error:
        what = str(error).strip().partition("\n")[0]
        fix = "Continue from an encoder of the recipe's preset and text tokenizer"
        raise UserError(what, f"tokenizer.semantic.start_from: {name}", fix) from error


def _optimizers(encoder: Siglip2Model, rate: float) -> list[torch.optim.Optimizer]:
    """Create the encoder's two optimizers: Muon for matrices, and AdamW for embeddings, vectors and scalars.

    Muon's updates are scaled like AdamW's. Colour alone distinguishes most pairs in a small batch, so other
    features rarely get a gradient. Muon updates such rare directions as strongly as the others, and learns
    them several times sooner.
    """
    tables = {id(module.weight) for module in encoder.modules() if isinstance(module, nn.Embedding)}
    matrices = [p for p in encoder.parameters() if p.ndim == 2 and id(p) not in tables]
    chosen = {id(p) for p in matrices}
    others = [p for p in encoder.parameters() if id(p) not in chosen]
    return [
        Muon(matrices, rate, WEIGHT_DECAY, MOMENTUM),
        torch.optim.AdamW(others, rate, BETAS, weight_decay=WEIGHT_DECAY),
    ]


def sigmoid_loss(encoder: Siglip2Model, images_ND: Tensor, texts_ND: Tensor) -> Tensor:
    """Return SigLIP's sigmoid loss over all N * N image-text pairs (arXiv 2303.15343, algorithm 1).

    Each pair is classified as matching or not. The loss is summed over the pairs and divided by N.
    """
    loss: Tensor = SigLipLoss()(images_ND, texts_ND, encoder.logit_scale.exp(), encoder.logit_bias)
    return loss


@torch.no_grad()
def evaluate(encoder: Siglip2Model, pairs: Pairs, output: Output) -> dict[str, float]:
    """Measure image-to-text retrieval on held-out pairs, and publish images with their nearest captions.

    The captions of the pairs must all be different.

    Returns:
        The fraction of images whose own caption is the nearest (`retrieval`), that fraction for random
        guessing (`retrieval_chance`), the loss (`held_out_loss`), and the number of pairs (`compared`).
    """
    device = encoder.device
    every = range(len(pairs))
    images_ND = torch.cat([embed_images(encoder, pairs.images([n]).to(device)) for n in every])
    texts_ND = torch.cat([embed_texts(encoder, pairs.ids_NT[[n]].to(device)) for n in every])
    nearest = (images_ND @ texts_ND.T).argmax(dim=1).tolist()
    captions = [pairs.captions[number] for number in nearest[:SHOWN]]
    title = "Held-out images, each with its nearest caption"
    sheet = contact_sheet(to_images(pairs.images(every[:SHOWN])), captions, title=title)
    output.picture("nearest_captions", sheet)
    return {
        "retrieval": sum(map(int.__eq__, nearest, every, strict=False)) / len(pairs),
        "retrieval_chance": 1 / len(pairs),
        "held_out_loss": float(sigmoid_loss(encoder, images_ND, texts_ND)),
        "compared": len(pairs),
    }
