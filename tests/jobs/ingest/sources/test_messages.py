"""Chat messages, from a source's files to the ids that a stage learns."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from support import iter_documents
from tests.published import SMOLLM
from text_curation import Curation
from tokenizers import Tokenizer
from transformers import AutoTokenizer, PreTrainedTokenizerFast

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import file_info
from nextscale.infra.outputs.document import Document
from nextscale.jobs.common.formats.schemas import from_row
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.text.behaviour import BEHAVIOUR
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import Turn
from nextscale.jobs.ingest.sources.read import read_texts
from nextscale.jobs.ingest.sources.settings import MessagesSource, Mix, TextJsonlSource
from nextscale.jobs.ingest.sources.survey.contents import contents_of
from nextscale.jobs.ingest.sources.turns import parse_dialogue, validate_turns
from nextscale.jobs.tokenize.extract.encode import Encoder
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import local_folder
from nextscale.model.prompts.sequences import as_dialogue
from nextscale.model.text import BUILTIN_FILE

SYSTEM, USER, ASSISTANT = ("system", "Be brief."), ("user", "2 + 2?"), ("assistant", "4")
TURNS = [SYSTEM, USER, ASSISTANT, ("user", "Is it 4?"), ("assistant", "Yes, it is.")]


def chat(*turns, **more):
    return {"messages": [{"role": role, "content": text} for role, text in turns], **more}


def answered(**keys):
    return {"messages": [*chat(SYSTEM, USER)["messages"], {"role": "assistant", "content": "4", **keys}]}


def write(folder, *rows):
    folder.mkdir(exist_ok=True)
    (folder / "a.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(folder)


def read(folder, max_bytes=1000, **settings):
    source = MessagesSource(uri=str(folder), **settings)
    return [one for shard in list_shards("text", source) for one in read_texts(source, shard, max_bytes)]


def turns_of(record):
    return [(turn.role, turn.text) for turn in record.turns]


@pytest.mark.parametrize(
    "row",
    [
        chat(SYSTEM, USER, ASSISTANT),
        answered(loss=True, weight=1.0, masked=False, train=None, reasoning_content=""),
        chat(SYSTEM, USER, ASSISTANT, tools="[]", objects=["a dog"]),
        chat(("developer", "Be brief."), USER, ASSISTANT),
        chat(("system", ""), USER, ASSISTANT, system_prompt="Be brief."),
        chat(SYSTEM, USER, ASSISTANT, system="Be brief."),
        chat(SYSTEM, ("user", [{"type": "text", "text": "2 +"}, {"type": "text", "text": " 2?"}]), ASSISTANT),
        {"messages": json.dumps(chat(SYSTEM, USER, ASSISTANT)["messages"])},
        {
            "conversations": [{"from": "human", "value": "2 + 2?"}, {"from": "gpt", "value": "4"}],
            "system": "Be brief.",
        },
    ],
)
def test_the_usual_forms_give_the_same_turns(row, tmp_path):
    (record,) = read(write(tmp_path, row))
    assert turns_of(record) == [SYSTEM, USER, ASSISTANT]


@pytest.mark.parametrize(
    ("row", "why"),
    [
        ({"text": "a"}, "no list of messages"),
        ({"messages": ["a"]}, "not an object"),
        (chat(USER, ASSISTANT, ("user", "Thanks.")), "last question has no answer"),
        (chat(SYSTEM, USER), "no assistant message"),
        (chat(USER, ("assistant", None)), "assistant is empty"),
        (chat(SYSTEM, ASSISTANT, USER, ASSISTANT), "before the user"),
        (chat(USER, SYSTEM, ASSISTANT), "system message after"),
        (chat(USER, ("tool", "4"), ASSISTANT), "role 'tool'"),
        (chat(("user", [{"type": "image_url"}]), ASSISTANT), "content other than text"),
        ({"messages": [{"role": "assistant", "tool_calls": [{}]}]}, "calls a tool"),
        (answered(weight=0.5), "weight 0.5"),
        (answered(train_detail=[{"train": False}]), "train_detail"),
        (answered(loss=False), "every answer is masked"),
        (chat(*TURNS, loss_mask=[0, 1, 1]), "loss_mask has no 0 or 1"),
        (answered(reasoning=[1]), "not a text"),
        (chat(USER, ASSISTANT, tools='[{"name": "add"}]'), "offers tools"),
        (chat(USER, ("assistant", "<bbox>"), objects={"bbox": [[1, 2, 3, 4]]}), "'objects'"),
    ],
)
def test_what_cannot_be_learnt_as_meant_is_rejected(row, why, tmp_path):
    bad, good = read(write(tmp_path, row, chat(USER, USER, ASSISTANT)))
    assert (bad.reason, bad.text) == ("no_dialogue", None)
    assert why in bad.detail
    assert turns_of(good) == [("user", "2 + 2?\n\n2 + 2?"), ASSISTANT]


def with_first_answer(**keys):
    return {"messages": [*answered(**keys)["messages"], *chat(*TURNS[3:])["messages"]]}


@pytest.mark.parametrize(
    "row",
    [
        *(with_first_answer(**{key: 0}) for key in ("weight", "loss_scale", "step_loss_mask")),
        *(with_first_answer(**{key: False}) for key in ("loss", "train", "training")),
        with_first_answer(masked=True),
        chat(*TURNS, loss_mask=[0, 0, 0, 0, 1]),
        chat(*TURNS, USER, ASSISTANT, loss_mask=[False, True, False]),
    ],
)
def test_a_masked_answer_stays_in_its_dialogue(row, tmp_path):
    (record,) = read(write(tmp_path, row))
    visual, _ = parse_dialogue(row["messages"], 0, cells=row)
    assert record.turns == visual
    assert turns_of(record) == TURNS
    assert [turn.is_masked for turn in visual] == [False, False, True, False, False]


@pytest.mark.parametrize("start", [0, 1])
def test_a_masked_answer_has_the_tokens_of_an_answer_and_no_loss(start):
    text, turns = load_text("builtin"), [Turn(*one, is_masked=one == ASSISTANT) for one in TURNS[start:]]
    for masked, learnt in zip(tokens_of(turns, text), tokens_of(TURNS[start:], text), strict=True):
        assert ids_of(masked) == ids_of(learnt)
        assert (
            ids_of(masked, only_learnt=True) == text.encode("Yes, it is.") != ids_of(learnt, only_learnt=True)
        )
    document = Document(sample_id=1, family="text", segments=tuple(turn.to_segment() for turn in turns))
    assert BEHAVIOUR.build_export_row(document, [])["loss_mask"] == [0, 1]


@pytest.mark.parametrize(
    ("answer", "is_reasoning"),
    [("Add.\n</think>\n\n4", True), ("Add. </think> 4", True), ("End it with `a</think>`.", False)],
)
def test_reasoning_gets_its_missing_opening_tag(answer, is_reasoning, tmp_path):
    (record,) = read(write(tmp_path, chat(USER, ("assistant", answer))))
    assert record.turns[1].text == "<think>\n" * is_reasoning + answer


@pytest.mark.parametrize(
    "part", [{"type": "reasoning", "value": "Add."}, {"type": "thinking", "thinking": "Add."}]
)
def test_a_part_with_reasoning_goes_into_the_think_block(part, tmp_path):
    (record,) = read(write(tmp_path, chat(USER, ("assistant", [part, {"type": "text", "text": "4"}]))))
    assert turns_of(record) == [USER, ("assistant", "<think>\nAdd.\n</think>\n\n4")]


@pytest.mark.parametrize(
    ("first", "second", "is_kept"),
    [("", "And?", True), ("Hi.", "<image>", True), ("<image>", " ", False), ("", "<image>", False)],
)
def test_a_visual_question_needs_a_text_or_an_image(first, second, is_kept):
    turns = [Turn(*one) for one in (("user", first), ASSISTANT, ("user", second), ASSISTANT)]
    assert validate_turns(turns, 1) == ((None, None) if is_kept else ("no_dialogue", "an empty question"))


def test_parquet_and_arrays_are_read_and_recognised(tmp_path):
    rows = [chat(*TURNS), chat(USER, ("assistant", "4" * 1000))]
    pq.write_table(pa.Table.from_pylist(rows), tmp_path / "a.parquet")
    (tmp_path / "b.json").write_text(json.dumps(rows, indent=1))
    (tmp_path / "dataset_info.json").write_text('{"description": "chats"}')
    records = read(tmp_path)
    assert [one.reason for one in records] == [None, "too_many_bytes"] * 2
    assert turns_of(records[0]) == turns_of(records[2]) == TURNS
    found = [contents_of(file_info(str(file))).kind for file in sorted(tmp_path.iterdir())]
    assert found == ["messages", "messages", ""]
    with pytest.raises(UserError, match="no column 'chat'"):
        read(tmp_path, messages_key="chat")


@pytest.mark.usefixtures("ray_session")
def test_curation_keeps_short_dialogues_that_share_a_system_prompt(tmp_path):
    prompt = ("system", " ".join(f"rule{number}" for number in range(300)))
    other = chat(prompt, ("user", "A colour?"), ("assistant", "Red."))
    chats = write(tmp_path / "chats", chat(prompt, USER, ASSISTANT), other, other)
    web = write(tmp_path / "web", {"text": "2 + 2?\n\n4"})
    source = Mix(parts={"chat": MessagesSource(uri=chats), "web": TextJsonlSource(uri=web)})
    folder = str(Curation(tmp_path / "out", source).run(workers=1))
    assert read_catalogue(folder)["reason"].to_pylist() == [None, None, "exact_duplicate", "short"]
    found = {tuple((s.text, s.loss) for s in document.segments) for document, _ in iter_documents(folder)}
    assert found == {
        ((prompt[1], False), (question, False), (answer, True))
        for question, answer in (("2 + 2?", "4"), ("A colour?", "Red."))
    }


@pytest.mark.parametrize(
    "rendered",
    [
        "<|im_start|>system\nBe brief.<|im_end|>\n<|im_start|>user\n2 + 2?<|im_end|>\n"
        "<|im_start|>assistant\n4<|im_end|>\n",
        "<s>[INST] <<SYS>>\nBe brief.\n<</SYS>>\n\n2 + 2? [/INST] 4 </s>",
        "<|system|>\nBe brief.</s>\n<|user|>\n2 + 2?</s>\n<|assistant|>\n4</s>",
        "<|begin_of_text|>"
        + "".join(
            f"<|start_header_id|>{who}<|end_header_id|>\n\n{said}<|eot_id|>" for who, said in TURNS[:3]
        ),
    ],
)
def test_a_rendered_chat_in_a_corpus_is_a_dialogue(rendered, tmp_path):
    texts = [rendered, f"{rendered} And more.", f"A chat looks like this: {rendered}"]
    source = TextJsonlSource(uri=write(tmp_path, *({"text": one} for one in texts)))
    whole, broken, quoted = read_texts(source, list_shards("text", source)[0], 1000)
    assert turns_of(whole) == TURNS[:3]
    assert (broken.reason, quoted.text) == ("no_dialogue", texts[2])


@pytest.mark.usefixtures("ray_session")
def test_dialogues_are_compared_by_what_they_do_not_share(tmp_path):
    rules, passage, story = (" ".join(f"This is {one} number {n}." for n in range(60)) for one in "abc")
    rows = [chat(("user", f"{rules} Review {n}."), ("assistant", "good")) for n in range(5)]
    rows += [chat(("user", f"{passage} Say {one}."), ("assistant", one)) for one in ("yes", "no")]
    rows += [chat(("user", f"{story} Is that {one}?"), ASSISTANT) for one in ("all", "it")]
    source = MessagesSource(uri=write(tmp_path / "chats", *rows))
    catalogue = read_catalogue(str(Curation(tmp_path / "out", source).run(workers=1)))
    assert catalogue["reason"].to_pylist() == [*[None] * 8, "near_duplicate"]


def test_reasoning_is_learnt_in_one_block_of_the_models_own_tokens(tmp_path):
    tokens = Tokenizer.from_file(str(BUILTIN_FILE))
    tokens.add_special_tokens(["<head>", "<eot>"])
    tokens.add_tokens(["<think>", "</think>"])
    template = (
        "{% for m in messages %}<head>{{ m.role }}\n{% if loop.last %}<think>\n{{ m.reasoning_content }}\n"
        "</think>\n\n{% endif %}{{ m.content }}<eot>{% endfor %}"
    )
    theirs = PreTrainedTokenizerFast(tokenizer_object=tokens, eos_token="<eot>", chat_template=template)
    theirs.save_pretrained(tmp_path / "lm")
    text, rows = load_text(str(tmp_path / "lm")), [answered(reasoning_content="Count."), answered()]
    learnt = []
    for row, record in zip(rows, read(write(tmp_path / "chats", *rows)), strict=True):
        _, marked = tokens_of(turns_of(record), text)
        assert [*ids_of(marked), text.end_id] == theirs.apply_chat_template(
            row["messages"], return_dict=False
        )
        learnt.append(theirs.decode(ids_of(marked, only_learnt=True)))
    assert learnt == ["<think>\nCount.\n</think>\n\n4", "4"]


def tokens_of(turns, text):
    """As extraction stores a dialogue, and as a stage with `dialogue` packs it."""
    segments = [(one if isinstance(one, Turn) else Turn(*one)).to_segment() for one in turns]
    (row,) = (
        Encoder(text, "native").encode([(Document(sample_id=1, family="text", segments=segments), {})]).rows
    )
    return from_row(row), as_dialogue(from_row(row), text)


def ids_of(document, only_learnt=False):
    return [id_ for one in document.segments if one.loss or not only_learnt for id_ in one.ids.tolist()]


def test_without_a_system_role_the_prompt_begins_the_first_question():
    text = load_text("builtin")
    plain, marked = tokens_of(TURNS[:3], text)
    assert text.decode(ids_of(plain)) == "Be brief.\n2 + 2?\n4"
    assert ids_of(marked) == ids_of(tokens_of([("user", "Be brief.\n2 + 2?"), ASSISTANT], text)[1])
    assert ids_of(plain, only_learnt=True) == ids_of(marked, only_learnt=True) == text.encode("4")


def test_a_published_template_gives_the_ids_of_transformers_and_only_answers_are_learnt(published):
    theirs = AutoTokenizer.from_pretrained(local_folder(published(SMOLLM), weights=False))
    text = load_text(SMOLLM)
    for turns in (TURNS, TURNS[1:]):
        _, marked = tokens_of(turns, text)
        expected = theirs.apply_chat_template(chat(*turns)["messages"], tokenize=False)
        assert [*ids_of(marked), text.end_id] == theirs.encode(expected.removesuffix("\n"))
        assert theirs.decode(ids_of(marked, only_learnt=True)) == "4<|im_end|>Yes, it is."
        assert ("named SmolLM" in expected) == (SYSTEM not in turns), "the template's default prompt"
