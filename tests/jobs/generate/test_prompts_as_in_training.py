"""For any dialogue, every way to generate gives the model the tokens that precede that answer in training."""

import base64
import hashlib
import json
import random
import re
from dataclasses import replace

import pytest
from fastapi.testclient import TestClient
from support import iter_documents
from tests.jobs.common.formats.test_chat_templates import HEADERS, PARTS, THINKING, save_tokenizer
from tests.jobs.curate.understanding.test_understanding_dialogues import curate, png
from tests.jobs.generate.serve.support import Together

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.common.formats.schemas import from_row
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.understanding.behaviour import BEHAVIOUR
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.generate.serve import engine
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.ingest.sources.settings import DialogueTableSource
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.jobs.tokenize.extract.encode import Encoder
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.inference.inputs import read_image
from nextscale.model.inference.model import Model
from nextscale.model.prompts.sequences import as_dialogue, to_parts
from nextscale.model.tokenizer import Correction
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart
from nextscale.pipelines.workspace.models.resolve import find_model

PIECES = [
    "red star",
    "if wind:\n        fly()",
    "  ",
    "\n",
    "\t",
    "\r\n",
    " ",
    "cafe\u0301",
    "<eot>",
    "|  a  |",
]
IMAGES = [png(32, colour) for colour in ("red", "blue", "green")]
THOUGHTS = "<think>\nCount them.\n</think>\n\n"
WITHOUT_SYSTEM = HEADERS.replace("in messages", "in messages if m.role != 'system'")
FORMS = {
    "llama3": (HEADERS, True),
    "qwen3": (THINKING, True),
    "markers end in a space": (PARTS, True),
    "no system turn": (WITHOUT_SYSTEM, True),
    "plain": (HEADERS, False),
}
"""Each chat template, and whether the model was trained with it."""


def make_dialogue(rng, number):
    """Return random messages. A message's content is a list of texts and of indices into `IMAGES`."""

    def write():
        pieces = [*rng.choices(PIECES, k=rng.randrange(4)), f"no. {number}"]
        return "".join(rng.sample(pieces, len(pieces)))

    messages = [("system", [write()])] * rng.randrange(2)
    for _ in range(rng.choice([1, 1, 2, 3])):
        parts = [write() for _ in range(rng.choice([1, 1, 2]))] + rng.sample(range(3), rng.randrange(3))
        answer = rng.choice(["", "", THOUGHTS]) + write()
        messages += [("user", rng.sample(parts, len(parts))), ("assistant", [answer])]
    return messages


DIALOGUES = [make_dialogue(random.Random(number), number) for number in range(16)]


def as_openai(messages):
    def convert(part):
        if isinstance(part, str):
            return {"type": "text", "text": part}
        url = f"data:image/png;base64,{base64.b64encode(IMAGES[part]).decode()}"
        return {"type": "image_url", "image_url": {"url": url}}

    return [{"role": role, "content": list(map(convert, parts))} for role, parts in messages]


@pytest.fixture(scope="module")
def curated(tmp_path_factory):
    """The document and the images of each of `DIALOGUES`, as curation writes them."""
    folder = tmp_path_factory.mktemp("dialogues")
    (folder / "in").mkdir()
    lines = (json.dumps({"messages": as_openai(one)}) + "\n" for one in DIALOGUES)
    (folder / "in/rows.jsonl").write_text("".join(lines))
    source = DialogueTableSource(uri=str(folder / "in"), columns={"turns": "messages"})
    found = {
        int(re.search(r"no. (\d+)", document.segments[-1].text)[1]): (document, dict(media))
        for document, media in iter_documents(str(curate(folder, source)))
    }
    return [found[number] for number in range(len(DIALOGUES))]


def flatten(parts):
    """Return the text ids, and for each image its codes and whether it is laid out as a generated one."""
    return [
        token
        for part in parts
        for token in (
            [(part.loss, *part.targets.tolist())] if isinstance(part, ImagePart) else map(int, part.ids)
        )
    ]


class System:
    """A random model with one text tokenizer, behind the server and the Python API, and its extraction."""

    def __init__(self, folder, template, dialogue):
        save_tokenizer(folder / "text", template)
        self.text, self.dialogue = load_text(str(folder / "text")), dialogue
        builtin = find_model("builtin").trained
        tokenizer = load_tokenizer(builtin.tokenizer)
        config = TransformerConfig(
            hidden=16,
            layers=1,
            heads=1,
            kv_heads=1,
            intermediate=8,
            text_vocabulary=self.text.size,
            end_id=self.text.end_id,
            codebook_size=tokenizer.config.codebook_size,
            codebook_width=tokenizer.config.codebook_width,
            dialogue=dialogue,
            read_again=True,
        )
        NextScaleTransformer(config).save_pretrained(folder / "model")
        trained = replace(builtin, transformer=str(folder / "model"), text_tokenizer=str(folder / "text"))
        level = trained.levels[trained.level]
        self.model = Model(trained, "cpu")
        self.generator = load_generator(trained.transformer, trained.tokenizer, level, trained.text_tokenizer)
        self.client = TestClient(create_api(Together(engine.Engine(trained, 1, device="cpu"), 1)))
        pictures = PictureEncoder(tokenizer, Correction(probability=0), "cpu")
        self.encoder = Encoder(self.text, config.context_mode, pictures, level.schedules(), read_again=True)

    def list_trained_prompts(self, document, media):
        """Return the tokens that precede each answer of a document in training."""
        (row,) = self.encoder.encode([(document, media)]).rows
        tokens = as_dialogue(from_row(row), self.text) if self.dialogue else from_row(row)
        parts = to_parts(tokens, {one.name: one for one in self.encoder.schedules})
        is_end = [not isinstance(one, ImagePart) and tuple(one.ids) == self.text.markers.end for one in parts]
        return [flatten(parts[:n]) for n, one in enumerate(parts) if one.loss and not is_end[n]]

    def serve(self, messages, **body):
        """Return the tokens that the server gives the model, and its notes on what it has changed."""
        contexts = []

        def record(transformer, requests, *options, **more):
            contexts.append(requests[0].context)
            return generate(transformer, requests, *options, **more)

        generate = engine.generate
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(engine, "generate", record)
            reply = self.client.post(
                "/chat/completions", json={"messages": as_openai(messages), "max_tokens": 1, **body}
            )
        assert reply.status_code == 200, reply.text
        return flatten(contexts[0]), reply.json()["adjustments"]


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=[] if name == "qwen3" else pytest.mark.integration) for name in FORMS],
)
def system(request, tmp_path_factory):
    return System(tmp_path_factory.mktemp("system"), *FORMS[request.param])


@pytest.fixture(scope="module")
def prompts(system, curated):
    """The messages before each answer, whether the answer reasons, and its prompt in training."""
    found = []
    for messages, document in zip(DIALOGUES, curated, strict=True):
        answers = [number for number, (role, _) in enumerate(messages) if role == "assistant"]
        for number, trained in zip(answers, system.list_trained_prompts(*document), strict=True):
            found.append((messages[:number], messages[number][1][0].startswith(THOUGHTS), trained))
    return found


def test_the_server_gives_the_tokens_of_training(system, prompts):
    unadjusted = 0
    for messages, reasons, trained in prompts:
        effort = "high" if reasons else "none"
        assert system.serve(messages, verbatim=True, reasoning_effort=effort) == (trained, []), messages
        served, notes = system.serve(messages, reasoning_effort=effort)
        assert (served == trained) != bool(notes), messages
        unadjusted += not notes
    assert unadjusted > 5


def test_generate_grpo_and_evaluation_give_the_tokens_of_training(system, prompts, monkeypatch):
    """GRPO and the evaluations pass their prompts to `Generator.context`."""
    monkeypatch.setattr(Generator, "complete", lambda _, requests, *__: [[str(flatten(requests[0].context))]])
    checked = 0
    for ((_, question), *others), reasons, trained in prompts:
        if not (others or reasons):
            prompt = "".join(part if isinstance(part, str) else "<image>\n" for part in question)
            images = [read_image(IMAGES[part]) for part in question if not isinstance(part, str)]
            assert flatten(system.generator.context(Ask(prompt, tuple(images), "text"))) == trained, prompt
            assert system.model.describe(images, prompt) == str(trained), prompt
            checked += 1
    assert checked > 3


def test_a_trimmed_or_merged_message_gives_other_tokens(system, prompts):
    """The negative control: the comparison notices each way in which a server could change a dialogue."""
    changes = {
        "indentation": lambda role, text: (role, text.replace("\n        ", "\n")),
        "earlier answers": lambda role, text: (role, text.strip() if role == "assistant" else text),
        "system prompt": lambda role, text: (role.replace("system", "user"), text),
    }
    prompts = [one for one in prompts if not one[1]]
    for name, change in changes.items():

        def apply(role, parts, change=change):
            return change(role, "")[0], [
                change(role, one)[1] if isinstance(one, str) else one for one in parts
            ]

        served = (
            (system.serve([apply(*one) for one in said], verbatim=True)[0], own) for said, _, own in prompts
        )
        assert any(tokens != trained for tokens, trained in served), name


def test_an_image_in_an_earlier_answer_is_laid_out_as_a_generated_one(system):
    rows = [
        {"format": "png", "width": 32, "height": 32, "sha256": hashlib.sha256(one).hexdigest()}
        for one in IMAGES
    ]
    first, second = (picture_segment(1, n, rows[n], loss=True) for n in (0, 1))
    segments = (
        TextSegment(text="a star", loss=False),
        first,
        TextSegment(text="now blue", loss=False),
        second,
    )
    document = Document(sample_id=1, family="edit", segments=segments)
    trained = system.list_trained_prompts(document, {first.member: IMAGES[0], second.member: IMAGES[1]})
    messages = [("user", ["a star"]), ("assistant", [0]), ("user", ["now blue"])]
    assert [system.serve(messages[:n], modalities=["image"])[0] for n in (1, 3)] == trained


def test_reasoning_is_returned_with_its_tags(system):
    (*_, prompt) = system.generator.read([["Why?"]], "text", [THOUGHTS + "Two."])
    assert system.generator.decode_text(prompt.ids, starts_answer=True) == THOUGHTS + "Two."


def test_curation_keeps_whitespace_and_the_export_has_the_system_prompt(curated):
    for messages, (document, _) in zip(DIALOGUES, curated, strict=True):
        exported = BEHAVIOUR.build_export_row(document, [])["messages"]
        for (role, parts), message in zip(messages, exported, strict=True):
            assert message["role"] == role
            if all(isinstance(part, str) for part in parts):
                assert message["content"] == [{"type": "text", "text": "".join(parts)}]
