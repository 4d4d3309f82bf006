"""The job `text/replay`: let the base model write texts, and store them as curated documents.

The paper mixes text into its pretraining so that the model keeps its language (3.2.1, Table 1). If a project
has no text, the base model's own texts take that place. They are sampled at temperature 1 from the whole
vocabulary. The base model is then the best predictor of its texts, so training on them pulls towards it.

Each batch of texts is one work unit. Every text has its own seed, so a resumed run produces the same texts.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import takewhile
from typing import Any

import pyarrow as pa
import torch

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, Counts
from nextscale.infra.outputs.document import Document, TextSegment, sample_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import text_sheet
from nextscale.jobs.common.encoders.memory import worker_bytes
from nextscale.jobs.common.formats.tar_writer import publish_documents
from nextscale.jobs.common.models.load import load_language_model
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.generate.device import find_required_dtype, job_device
from nextscale.jobs.generate.replay.settings import DIALOGUES, PROSE, TEXTS_PER_UNIT, ReplayTextSettings
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.device import choose_device, choose_dtype
from nextscale.model.inference.generator import sample_seeds
from nextscale.model.inference.out_of_memory import generate_within_memory
from nextscale.model.inference.overflow import retry_in_fp32
from nextscale.model.prompts.sequences import lay_out_prompt
from nextscale.model.text import TextTokenizer
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.sequence.layout import TextPart

_OPENINGS = (
    "The The The The A A In In It This There When If After Before As At By For From On One Some Many Most We "
    "You They He She I How What Why Although Because During Every Last New Our People Scientists Researchers "
    "Students Today Two With While According However Here Police Children Water History Chapter"
)
"""The first words of the prose. A document has no start token, so the model cannot choose the first word."""

_QUESTION_TOKENS = 32
_LAST_SENTENCE_END = re.compile(r".*(?:(?<!\d)[.!?](?=\s)|[\u3002\uff01\uff1f])", re.DOTALL)
"""The text up to its last end of a sentence. The full stop after the number of a list item is none."""
_ROWS = ".rows.parquet"
_SCHEMA = pa.schema(
    [*BASE_FIELDS, ("opening", pa.string()), ("characters", pa.int64()), ("unit", pa.string())]
)
_OPENING_CHARACTERS = 200
_SHOWN = 10

Batch = tuple[str, range]
"""The texts of one work unit: `PROSE` or `DIALOGUES`, and their numbers."""


def run(spec: JobSpec[ReplayTextSettings], report: Reporter) -> Manifest:
    """Write the texts, skipping the units that earlier runs finished, and return the manifest.

    Raises:
        UserError: the model cannot be loaded, or cannot write texts of this length.
    """
    output, units = Output(spec.output), []
    for kind, count in ((PROSE, spec.settings.prose), (DIALOGUES, spec.settings.dialogues)):
        for start in range(0, count, TEXTS_PER_UNIT):
            numbers = range(start, min(start + TEXTS_PER_UNIT, count))
            name = f"{kind.rpartition('/')[2]}-{start // TEXTS_PER_UNIT:06d}"
            units.append(Unit(name, (kind, numbers), len(numbers)))
    memory = 0 if spec.resources.gpus else worker_bytes([spec.settings.model])
    receipts = run_units(
        output, units, _Writer, report, spec.resources, arguments=(spec,), noun="texts", worker_bytes=memory
    )
    files = [file for receipt in receipts for file in receipt.files]
    rows = [read_table(storage.join(spec.output, one.path)) for one in files if one.path.endswith(_ROWS)]
    catalogue = output.publish_table(CATALOGUE, pa.concat_tables(rows).sort_by("source"))
    report.picture("samples", output.picture("samples", _draw_openings(rows)))
    counts = sum((receipt.counts for receipt in receipts), Counts())
    return commit(spec, [catalogue, *files], counts, {"texts": counts.kept})


def _draw_openings(tables: Sequence[pa.Table]) -> bytes:
    """Render the openings of some texts of the first and the last unit, which may hold dialogues."""
    rows = {row["source"]: row for table in (tables[0], tables[-1]) for row in table[:_SHOWN].to_pylist()}
    kept = [(row["opening"], name) for name, row in rows.items() if row["status"] == "kept"]
    return text_sheet({"kept": kept}, "Texts that the base model wrote")


class _Writer:
    """A worker that loads the base model, and writes a unit's prose or dialogues."""

    def __init__(self, spec: JobSpec[ReplayTextSettings]) -> None:
        torch.set_num_threads(1)  # rounding depends on the number of threads
        device = choose_device(job_device(spec))
        self._spec, self._text = spec, load_text(spec.settings.text_tokenizer)
        model = load_language_model(spec.settings.model, self._text)
        self._model = model.to(device, choose_dtype(find_required_dtype(spec.inference), device)).eval()

    def __call__(self, unit: Unit[Batch]) -> Receipt:
        kind, numbers = unit.payload
        names = [f"{kind}/{number:09d}" for number in numbers]
        written = self._write_prose(names) if kind == PROSE else self._write_dialogues(names)
        rows, documents = list[dict[str, Any]](), []
        for name, turns in zip(names, written, strict=True):
            document = _build_document(name, turns)
            row = {"sample_id": document.sample_id, "source": name, "opening": turns[0][:_OPENING_CHARACTERS]}
            row["characters"] = sum(map(len, turns))
            if all(turns):
                documents.append((document, dict[str, bytes]()))
                rows.append(row | {"status": "kept", "unit": unit.name})
            else:
                rows.append(row | {"status": "rejected", "reason": "no_answer"})
        output = Output(self._spec.output)
        files = [output.publish_table(f"data/{unit.name}{_ROWS}", pa.Table.from_pylist(rows, _SCHEMA))]
        files += [publish_documents(output, f"data/{unit.name}.tar", documents)] if documents else []
        rejected = Counter(row["reason"] for row in rows if "reason" in row)
        counts = Counts(total=unit.size, kept=len(documents), rejected=rejected)
        return Receipt(unit=unit.name, files=tuple(files), counts=counts)

    def _write_prose(self, names: Sequence[str]) -> list[tuple[str, ...]]:
        words = _OPENINGS.split()
        openings = [words[self._derive_seed(name, "opening") % len(words)] for name in names]
        contexts = [self._text.encode(opening) for opening in openings]
        texts = self._continue(names, "prose", contexts, self._spec.settings.tokens)
        return [(opening + text,) for opening, text in zip(openings, texts, strict=True)]

    def _write_dialogues(self, names: Sequence[str]) -> list[tuple[str, ...]]:
        """Write a question and its answer for each name. An empty user's turn prompts the question."""
        markers, tokens = self._text.markers, self._spec.settings.tokens
        if markers is None:
            fix = "Use an instruction-tuned model, or set `dialogue: false` in every stage"
            raise UserError("the text tokenizer has no chat markers", "model.text_tokenizer", fix)
        written = self._continue(
            names, "question", [markers.begin] * len(names), min(tokens, _QUESTION_TOKENS)
        )
        questions = [question.strip() for question in written]
        contexts = [self._build_prompt(question) for question in questions]
        answers = [answer.strip() for answer in self._continue(names, "answer", contexts, tokens)]
        return list(zip(questions, answers, strict=True))

    def _build_prompt(self, question: str) -> list[int]:
        asked, answer = [TextSegment(text=question, loss=False)], TextSegment(text="a")
        prompt = lay_out_prompt(
            asked, answer, self._text, has_system_prompt=False, read_again=False, dialogue=True
        )
        return [id_ for segment in prompt for id_ in segment.ids.tolist()]

    def _continue(
        self, names: Sequence[str], purpose: str, contexts: Sequence[Sequence[int]], tokens: int
    ) -> list[str]:
        """Sample at most `tokens` tokens after each context, and return them as text."""
        requests = [
            Request(
                seed=self._derive_seed(name, purpose),
                context=[TextPart(context, loss=False)],
                images=0,
                text_first=True,
                max_text=tokens,
            )
            for name, context in zip(names, contexts, strict=True)
        ]
        markers = self._text.markers
        sampling = TextSampling(ids=self._text.size, end_id=markers.end[-1] if markers else None)
        work = partial(generate_within_memory, self._model, requests, SamplingOptions(), sampling)
        try:
            documents = retry_in_fp32(self._model, work)
        except (ValueError, FloatingPointError) as error:
            raise UserError(str(error), "replay.texts", "Lower `tokens`, or use another model") from error
        sampled = (
            [int(one) for part in parts if isinstance(part, TextPart) for one in part.ids]
            for parts in documents
        )
        return [decode_sample(self._text, ids, tokens) for ids in sampled]

    def _derive_seed(self, name: str, purpose: str) -> int:
        return sample_seeds(f"{self._spec.seed}/{name}", purpose, 1)[0]


def decode_sample(text: TextTokenizer, ids: Sequence[int], limit: int) -> str:
    """Decode a sample of at most `limit` tokens, up to its first special token.

    Some models have a second end token, after which an unrelated document follows. A sample that reaches the
    limit is cut after its last whole sentence, if it has one. The model would otherwise learn to end its
    documents in the middle of a sentence.
    """
    letter = text.encode("a")
    # Decoding omits special tokens. Between two letters, even a token that is only a space leaves a trace.
    without = text.decode([*letter, *letter])
    ordinary = list(takewhile(lambda one: text.decode([*letter, one, *letter]) != without, ids))
    decoded = text.decode(ordinary)
    sentences = _LAST_SENTENCE_END.match(decoded) if len(ordinary) >= limit else None
    return (sentences[0] if sentences else decoded).rstrip()


def _build_document(name: str, turns: Sequence[str]) -> Document:
    """Build the document of a text, or of a question and its answer. Only the last turn has a loss."""
    return Document(
        sample_id=sample_id("text", [name.encode(), *(turn.encode() for turn in turns)]),
        family="text",
        segments=tuple(TextSegment(text=turn, loss=n == len(turns)) for n, turn in enumerate(turns, 1)),
        metadata={"source": name, "subset": ""},
    )
