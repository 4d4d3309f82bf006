"""Convert one curated tar into one Parquet file of tokens, in a worker that loads the tokenizers once."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice

import pyarrow as pa
import torch

from nextscale.infra.outputs.catalogue import count
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import Receipt
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.schemas import choose_tokens_schema, with_metadata
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.runtime.attempts import (
    DEATHS_OF_ONE,
    WORKER_DIED,
    Attempts,
    Parts,
    Span,
    check_deaths,
)
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.runtime.earlier import Earlier, Row, key_of
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.read_ahead import read_ahead
from nextscale.jobs.common.runtime.unit_progress import count_reused
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.jobs.tokenize.extract.encode import Encoder, Piece, join, with_selection_columns
from nextscale.jobs.tokenize.extract.figures import unit_figures
from nextscale.jobs.tokenize.extract.plan import Plan, Tar, iter_span
from nextscale.jobs.tokenize.extract.prepare import Refusal
from nextscale.jobs.tokenize.extract.reuse import IMAGE_KEYS, KEYS, content_key, image_key
from nextscale.jobs.tokenize.extract.used_documents import UNUSED
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.exports.text_loading import load_text
from nextscale.model.tokenizer import Correction

GROUP_DOCUMENTS = 256
"""The number of documents in one Parquet row group."""


Keys = tuple[str, str]
"""The `content_key` and the `image_key` of a document."""


def load_encoder(plan: Plan) -> Encoder:
    """Build the document `Encoder`, loading the text tokenizer and, if there are images, the image tokenizer.

    Raises:
        UserError: a tokenizer cannot be loaded, or the device does not exist.
    """
    settings = plan.settings
    text = keep_loaded(("text", settings.text_tokenizer), lambda: load_text(settings.text_tokenizer))
    if plan.tokenizer is None:
        return Encoder(text, settings.context_mode)
    key = plan.tokenizer, settings.tokens, plan.inference, plan.cache
    pictures = keep_loaded(key, lambda: _load_image_encoder(plan))
    return Encoder(
        text,
        settings.context_mode,
        pictures,
        plan.schedules(),
        settings.level_name,
        plan.seed,
        settings.read_again,
        settings.tokens.views,
        bool(plan.inference.reduced_decoding),
    )


def _load_image_encoder(plan: Plan) -> PictureEncoder:
    assert plan.tokenizer is not None
    settings = plan.settings
    correction = Correction(**settings.tokens.self_correction.model_dump())
    together = settings.tokens.batch_size
    size = (lambda _: together) if together else None
    runner = Runner.capped("tokens", settings.tokens.device, settings.tokens.gpus_per_worker, plan.inference)
    with runner.loading():
        tokenizer = load_tokenizer(plan.tokenizer)
    del tokenizer.pixel_decoder, tokenizer.semantic_decoder  # free the unused decoders' memory
    cache_latents(tokenizer, plan.cache, runner)
    return PictureEncoder(tokenizer, correction, settings.tokens.device, size, runner, settings.tokens.views)


class Extractor:
    """A worker that tokenises one curated tar per call. It loads the tokenizers at most once."""

    def __init__(self, plan: Plan, earlier: Earlier[Row] | None = None) -> None:
        self._plan, self._earlier = plan, earlier
        self._encoder: Encoder | None = None

    def __call__(self, unit: Unit[Tar]) -> Receipt:
        """Write the tokens of a unit's tar to `data/<unit>.parquet`, and return the unit's receipt.

        The receipt lists the documents that have no tokens.
        """
        output, tar = self._plan.output, unit.payload
        attempts = Attempts(output, unit.name, self._plan.session)
        whole, keys = Span(0, tar.entry.rows), dict[int, Keys]()
        # In an update, most workers get only unchanged documents, and need no tokenizer. A retry loads it
        # first, so that a death while loading is not blamed on the documents.
        if self._encoder is None and (attempts.died_before or not self._earlier):
            check_deaths(attempts.deaths_in_a_row("load"), "loading the tokenizers", "tokens.workers")
            attempts.begin("load")
            self._load()
        pieces = attempts.work(
            whole,
            Parts(output, unit.name, Piece.to_table, Piece.from_table),
            lambda span: self._encode(tar, span, keys),
            lambda span: _refuse_after_crashes(tar, span),
        )
        if len(keys) < tar.entry.rows:  # an earlier attempt did some of the work
            keys = {
                one.sample_id: (content_key(one), image_key(one))
                for one, _ in self._plan.documents(tar, whole)
            }
        return _publish(self._plan, unit, join(pieces), sorted(keys.values()))

    def _encode(self, tar: Tar, span: Span, keys: dict[int, Keys]) -> Piece:
        """Encode the documents in a span of a tar, skipping unused ones and reusing earlier tokens.

        The `content_key` and the `image_key` of each document are also added to `keys`.
        """
        others, earlier = Piece(), self._earlier
        retexted: list[tuple[Row, Document]] = []  # Only this thread may use the text tokenizer.

        def needed() -> Iterator[tuple[Document, Media]]:
            for document, media in self._plan.documents(tar, span):
                key, of_images = keys[document.sample_id] = content_key(document), image_key(document)
                if not self._plan.is_used(document):
                    why = f"no stage will train on it at level {self._plan.settings.level_name}"
                    others.refused.append(Refusal(document.sample_id, "rejected", UNUSED, why))
                elif earlier and (row := earlier.get(key_of(key), document.sample_id)):
                    others.rows.append(with_selection_columns(row, document))
                elif earlier and (row := earlier.get(key_of(of_images), document.sample_id)):
                    retexted.append((row, document))
                else:
                    yield document, dict(media)  # A damaged tar must fail the unit, and not the document.

        documents, prefetch = needed(), self._plan.settings.tokens.prefetch
        first, encoded = list(islice(documents, 1)), Piece()
        if first or retexted:
            encoder, documents = self._load(), chain(first, documents)
            if prefetch and encoder.pictures:
                documents = read_ahead(documents, lambda pair: sum(map(len, pair[1].values())))
            encoded = encoder.encode(documents, prefetch)
            others.rows.extend(encoder.replace_texts(*pair) for pair in retexted)
        count_reused(len(others.rows))
        return join([encoded, others])

    def _load(self) -> Encoder:
        if self._encoder is None:
            torch.set_num_threads(1)
            self._encoder = load_encoder(self._plan)
        return self._encoder


def _refuse_after_crashes(tar: Tar, span: Span) -> Piece:
    """Return a result that marks a document as `errored`, because it crashed the worker in every attempt.

    `span` is the range of the tar that holds only this document.
    """
    detail = f"the worker died in all {DEATHS_OF_ONE} attempts to encode it alone"
    return Piece(
        refused=[
            Refusal(document.sample_id, "errored", WORKER_DIED, detail, DEATHS_OF_ONE)
            for document, _ in iter_span(tar, span)
        ]
    )


def _publish(plan: Plan, unit: Unit[Tar], piece: Piece, keys: list[Keys]) -> Receipt:
    figures = unit_figures(piece.rows, plan.schedules())
    schedules = [s for s in plan.schedules() if s.name in figures["schedules"]]
    schema = with_metadata(choose_tokens_schema(piece.rows), schedules, plan.provenance())
    table = pa.Table.from_pylist(piece.rows, schema=schema)
    entry = plan.output.publish_table(f"data/{unit.name}.parquet", table, GROUP_DOCUMENTS)
    outcomes = [("kept", None)] * len(piece.rows) + [(r.status, r.reason) for r in piece.refused]
    refused = [refusal.to_json() for refusal in piece.refused]
    return Receipt(
        unit=unit.name,
        files=(entry,),
        counts=count(unit.payload.entry.rows, outcomes),
        metadata={
            "refused": refused,
            KEYS: [key for key, _ in keys],
            IMAGE_KEYS: [key for _, key in keys],
            **figures,
        },
    )
