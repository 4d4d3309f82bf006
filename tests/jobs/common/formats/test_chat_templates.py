"""Documents and prompts have the ids that transformers gives a model for the same text or dialogue."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch
from tests.published import SMOLLM, SMOLVLM
from tokenizers import Tokenizer, decoders, models, pre_tokenizers, processors
from transformers import AutoTokenizer, LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

from nextscale.infra.outputs.document import TextSegment
from nextscale.jobs.common.formats.schemas import DocumentTokens, SegmentTokens
from nextscale.jobs.common.models.load import load_tokenizer, new_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.generate.serve.conversation import DecodedMessage, to_training_format
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import local_folder
from nextscale.model.inference.generator import Generator
from nextscale.model.prompts.sequences import as_dialogue, to_parts, tokenize_segments
from nextscale.model.text import BUILTIN_FILE, begin_id_of, save_text_tokenizer
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import TextPart, pack

HEADERS = (
    "{{ bos_token }}{% for m in messages %}<head>{{ m.role }}</head>\n\n{{ m.content }}<eot>{% endfor %}"
    "{% if add_generation_prompt %}<head>assistant</head>\n\n{% endif %}"
)
"""As Llama 3's: it writes the first token itself, and a turn does not end with the end of a text."""
THINKING = (
    "{% for m in messages %}<head>{{ m.role }}\n"
    "{% if loop.last and m.role == 'assistant' %}<think>\n\n</think>\n\n{% endif %}{{ m.content }}<eot>\n"
    "{% endfor %}{% if add_generation_prompt %}<head>assistant\n<think>\n\n</think>\n\n{% endif %}"
)
"""As Qwen3's without thinking."""
PARTS = (
    "{% for m in messages %}{{ m.role }}: {% for part in m.content %}{{ part.text }}{% endfor %}<eot>\n"
    "{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}"
)
"""As a processor's: it knows only lists of parts."""
BRACKETS = (
    "{% for m in messages %}{% if m.role == 'user' %}{{ bos_token }}[INST] {{ m.content }} [/INST]"
    "{% else %} {{ m.content }}<eot>{% endif %}{% endfor %}"
)
"""As Llama 2's."""
TURNS = ["two red stars", "a blue circle", "three green squares"]


def save_tokenizer(folder, template=None, begins=False, tokens=None):
    tokens = tokens or Tokenizer.from_file(str(BUILTIN_FILE))
    tokens.add_special_tokens(["<bos>", "<eos>", "<head>", "</head>", "<eot>"])
    tokens.add_tokens(["<think>", "</think>"])
    if begins:
        special = [("<bos>", tokens.token_to_id("<bos>"))]
        tokens.post_processor = processors.TemplateProcessing("<bos> $A", special_tokens=special)
    made = PreTrainedTokenizerFast(
        tokenizer_object=tokens, bos_token="<bos>", eos_token="<eos>", chat_template=template
    )
    made.save_pretrained(folder)
    return made


def generator_of(text):
    sizes = {"hidden": 2, "layers": 0, "heads": 1, "kv_heads": 1, "intermediate": 1, "codebook_width": 1}
    config = TransformerConfig(
        **sizes,
        codebook_size=1,
        text_vocabulary=text.size,
        end_id=text.end_id,
        begin_id=begin_id_of(text),
        dialogue=True,
    )
    return Generator(NextScaleTransformer(config), None, text, (), None, "test")


def require_as_in_transformers(name, theirs, content=str, **options):
    """A document of a question and its answer, and the prompt for that answer."""
    text = load_text(str(name))
    generator = generator_of(text)
    messages = [
        {"role": "user", "content": content(TURNS[0])},
        {"role": "assistant", "content": content(TURNS[1])},
    ]
    segments = [SegmentTokens("text", bool(n), np.array(text.encode(TURNS[n]), np.uint32)) for n in (0, 1)]
    document = to_parts(as_dialogue(DocumentTokens(1, "understanding", tuple(segments)), text), {})
    trained = pack([document], generator.transformer.config)
    prompt = pack([generator.read([[TURNS[0]]], "text")], generator.transformer.config).tokens_T.tolist()

    def expected(messages, **more):
        return theirs.apply_chat_template(messages, return_dict=False, **options, **more)

    whole = expected(messages)
    assert prompt == expected(messages[:1], add_generation_prompt=True)
    assert trained.tokens_T.tolist() == whole[: len(trained.tokens_T)]
    answer = trained.targets_T[trained.weights_T > 0].tolist()
    length = answer.index(text.markers.end[0]) + 1
    assert answer[:length] == whole[len(prompt) :][:length]
    assert generator.decode_text(answer, starts_answer=True) == TURNS[1]


def in_parts(text):
    return [{"type": "text", "text": text}]


@pytest.mark.parametrize(
    ("template", "begins"), [(HEADERS, True), (THINKING, False)], ids=["llama3", "qwen3"]
)
def test_dialogues_follow_the_template(template, begins, tmp_path):
    require_as_in_transformers(tmp_path, save_tokenizer(tmp_path, template, begins))


@pytest.mark.parametrize("file", ["chat_template.json", "processor_config.json", "chat_template.jinja"])
def test_the_template_of_a_processor_is_found_and_exported(file, tmp_path):
    theirs = save_tokenizer(tmp_path)
    assert load_text(str(tmp_path)).markers is None
    (tmp_path / file).write_text(PARTS if file.endswith(".jinja") else json.dumps({"chat_template": PARTS}))
    require_as_in_transformers(tmp_path, theirs, in_parts, chat_template=PARTS)
    save_text_tokenizer(str(tmp_path), tmp_path / "exported")
    assert load_text(str(tmp_path / "exported")).markers == load_text(str(tmp_path)).markers


def test_a_tokenizer_that_adds_a_space_gets_no_second_one(tmp_path):
    words = [
        "?",
        "▁",
        "[INST]",
        "▁[INST]",
        "▁[/INST]",
        "▁a",
        *(f"▁{w}" for turn in TURNS for w in turn.split()),
    ]
    tokens = Tokenizer(models.WordLevel({word: n for n, word in enumerate(dict.fromkeys(words))}, "?"))
    tokens.pre_tokenizer, tokens.decoder = pre_tokenizers.Metaspace(), decoders.Metaspace()
    require_as_in_transformers(tmp_path, save_tokenizer(tmp_path, BRACKETS, True, tokens))


@pytest.mark.parametrize("name", [SMOLLM, SMOLVLM])
def test_published_templates(published, name):
    theirs = AutoTokenizer.from_pretrained(local_folder(published(name), weights=False))
    require_as_in_transformers(name, theirs)


def test_earlier_turns_of_a_prompt_follow_the_template(tmp_path):
    theirs = save_tokenizer(tmp_path, PARTS)
    parts = generator_of(load_text(str(tmp_path))).read([[turn] for turn in TURNS], "text")
    roles = ["user", "assistant", "user"]
    messages = [{"role": role, "content": in_parts(turn)} for role, turn in zip(roles, TURNS, strict=True)]
    expected = theirs.apply_chat_template(messages, add_generation_prompt=True, return_dict=False)
    assert [id_ for part in parts for id_ in part.ids] == expected


@pytest.mark.parametrize("begins", [True, False])
@torch.no_grad()
def test_a_sentence_has_the_loss_that_transformers_gives_it(begins, tmp_path):
    """With the beginning-of-text token only if the tokenizer adds it, not if it merely names one."""
    tokens = save_tokenizer(tmp_path, begins=begins)
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    torch.manual_seed(0)
    theirs = LlamaForCausalLM(LlamaConfig(vocab_size=len(tokens), initializer_range=0.5, **sizes))
    theirs.save_pretrained(tmp_path)
    ids = torch.tensor([tokens.encode(TURNS[0])])
    expected = theirs(ids, labels=ids).loss.item()

    model = new_transformer(Model(pretrained=str(tmp_path)), load_tokenizer("builtin/joint"))
    document = [TextPart(load_text(str(tmp_path)).encode(TURNS[0]))]

    def loss(config):
        batch = pack([document], config)
        logits = model.lm_head(model.hidden(batch))
        return torch.nn.functional.cross_entropy(logits[:-1], batch.targets_T[:-1]).item()

    assert loss(model.config) == pytest.approx(expected, abs=1e-5)
    other = replace(model.config, begin_id=None if begins else tokens.bos_token_id)
    assert loss(other) != pytest.approx(expected, abs=1e-2)


@pytest.mark.parametrize(
    ("template", "content", "has_role"),
    [
        (HEADERS, str, True),
        (PARTS, in_parts, True),
        ("{% if messages[0].role == 'system' %}{{ raise_exception('no') }}{% endif %}" + HEADERS, str, False),
        (HEADERS.replace("in messages", "in messages if m.role != 'system'"), str, False),
    ],
    ids=["llama3", "processor", "refused", "dropped"],
)
def test_a_system_prompt_follows_the_template_or_begins_the_question(template, content, has_role, tmp_path):
    theirs, text = save_tokenizer(tmp_path, template), load_text(str(tmp_path))
    segments = [TextSegment(text=TURNS[n], loss=n == 2) for n in range(3)]
    marked = as_dialogue(DocumentTokens(1, "text", tokenize_segments(segments, text, True, False)), text)
    opening = [("system", TURNS[0]), ("user", TURNS[1])] if has_role else [("user", "\n".join(TURNS[:2]))]
    messages = [{"role": role, "content": content(said)} for role, said in opening]
    read = [id_ for one in marked.segments if not one.loss for id_ in one.ids.tolist()]
    assert read == theirs.apply_chat_template(messages, add_generation_prompt=True, return_dict=False)
    served, _ = to_training_format(
        [DecodedMessage("system", TURNS[:1]), DecodedMessage("user", TURNS[1:2])], True, True
    )
    assert [id_ for part in generator_of(text).read(served, "text") for id_ in part.ids] == read
