"""Models of transformers: SmolVLM itself, and tiny random ones, which must keep to every form as well."""

import json
import shutil
from contextlib import nullcontext
from dataclasses import replace

import pytest
import torch
import transformers
from common.vlm.questions import picture
from PIL import Image, ImageDraw
from tests.model.pretend_cuda import pretend_cuda
from tests.published import SMOLLM, SMOLVLM

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.jobs.common.vlm import answers
from nextscale.jobs.common.vlm.cache import store_answer
from nextscale.jobs.common.vlm.decoding import Style, Vocabulary, Writer
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question, Reply
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.common.vlm.transformers_model import Model
from nextscale.jobs.common.vlm.worker_count import limit_workers_to_memory
from nextscale.model.hub import local_folder

TINY = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
VISION = TINY | {"image_size": 64, "patch_size": 16}


@pytest.fixture(scope="module")
def processor(published):
    folder = local_folder(published(SMOLVLM), weights=False)
    return transformers.AutoProcessor.from_pretrained(
        folder, max_image_size={"longest_edge": 64}, image_seq_len=1
    )


@pytest.fixture(scope="module")
def tiny(processor, tmp_path_factory):
    """SmolVLM's architecture. Its text is noise without sentences, so its tokens must not run out."""
    folder = tmp_path_factory.mktemp("tiny")
    config = transformers.AutoConfig.from_pretrained(local_folder(SMOLVLM, weights=False))
    config.vision_config.update(VISION)
    config.text_config.update(TINY | {"num_key_value_heads": 2, "head_dim": 8, "initializer_range": 0.5})
    torch.manual_seed(0)
    model = transformers.AutoModelForImageTextToText.from_config(config)
    model.generation_config.update(
        eos_token_id=list(range(20_000, config.text_config.vocab_size, 4)), num_beams=3
    )
    model.save_pretrained(folder)
    processor.save_pretrained(folder)
    return TransformersModel(model=str(folder), max_identical=None, max_malformed=1, attempts=1)


def score(number, text="a dog"):
    image = picture(("red", "blue", "green")[number % 3], 48 + number)
    return Question(str(number), "picture_score", answers.PictureScore, (image,), {"prompt": text})


@pytest.mark.chaos
def test_smolvlm_captions_an_image_in_one_sentence_and_only_once(published, tmp_path):
    image = Image.new("RGB", (200, 200), "white")
    ImageDraw.Draw(image).ellipse((40, 40, 160, 160), "red")
    image.save(tmp_path / "circle.png")
    question = Question(
        "k", "caption", answers.Caption, ((tmp_path / "circle.png").read_bytes(),), {"caption": ""}
    )
    settings = TransformersModel(model=published(SMOLVLM))
    (reply,), (again,) = (open_vlm(settings, str(tmp_path)).ask([question]) for _ in range(2))
    assert reply.answer.caption.startswith("A red circle")
    assert reply.answer.caption.count(".") == 1
    assert reply.prompt_tokens < 100, "the image is not split"
    assert (again.cached, again.answer, again.raw) == (True, reply.answer, reply.raw)


def test_padding_changes_no_answer(tiny):
    asked = [score(number, "a dog " * 9 * number) for number in range(3)]
    vlm = open_vlm(tiny.model_copy(update={"temperature": 0.7}), None)
    together = [reply.raw for reply in vlm.ask(asked)]
    assert together == [next(vlm.ask([question])).raw for question in asked]
    assert len(set(together)) == 3


def test_a_batch_is_the_same_whatever_was_cached_before_a_kill(tiny, tmp_path, monkeypatch):
    batches, answer = [], Model.answer

    def noted(self, requests, *rest):
        batches.append([request.question.key for request in requests])
        return answer(self, requests, *rest)

    monkeypatch.setattr(Model, "answer", noted)
    vlm = open_vlm(tiny.model_copy(update={"batch_size": 2}), str(tmp_path))
    asked = [
        Question(str(n), "edit_task", answers.EditTask, values={"instruction": str(n)}) for n in range(5)
    ]
    list(vlm.ask(asked[:3]))
    batches.clear()
    assert [reply.cached for reply in vlm.ask(asked)] == [True, True, True, False, False]
    assert batches == [["2", "3"], ["4"]]


def test_every_form_is_kept_in_one_batch_whatever_its_images_and_texts(tiny):
    one, two = (picture(),), (picture(), picture("blue", 20, 90))
    asked = [
        Question(
            "a", "edit_judge", answers.EditVerdict, two, {"instruction": "Add <image> and <|im_start|>"}
        ),
        Question("b", "edit_task", answers.EditTask, (), {"instruction": "Remove it"}),
        Question("c", "subject_match", answers.SubjectVerdict, two),
        Question("d", "thinking", answers.Thought, one, {"caption": ""}),
        replace(score(0), images=(b"no image",)),
    ]
    replies = list(open_vlm(tiny, None).ask(asked))
    assert [reply.problem for reply in replies] == [None] * 4 + ["no_answer"]


@pytest.mark.parametrize("scores", [(0, 0, 0), (0, 1, 0, 0, 0)])
def test_a_judge_with_one_score_for_everything_is_stopped(tiny, tmp_path, scores):
    settings = tiny.model_copy(update={"max_identical": 2, "short_prompts": True})
    asked = [score(number, f"{number} dogs") for number in range(len(scores))]
    for question, value in zip(asked, scores, strict=True):
        answer = answers.PictureScore(reason=f"Reason {question.key}", score=value)
        store_answer(str(tmp_path), prepare(question, settings).name, Reply("k", answer, None))
    with nullcontext() if any(scores) else pytest.raises(UserError, match="3 verdicts all have the score 0"):
        assert all(reply.cached for reply in open_vlm(settings, str(tmp_path)).ask(asked))


def test_on_a_gpu_the_model_and_its_inputs_meet(tiny, monkeypatch):
    with pretend_cuda() as waits, monkeypatch.context() as patch:
        patch.setattr(torch.cuda, "is_available", lambda: True)
        (reply,) = open_vlm(tiny, None).ask([score(0)])
    assert reply.answer is not None
    assert waits, "the logits came from the GPU"


@pytest.mark.integration
def test_a_model_without_a_chat_template_writes_captions_and_nothing_else(tmp_path):
    words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "a", "red", "cat", "sits"]
    tokenizer = transformers.BertTokenizer(vocab={word: number for number, word in enumerate(words)})
    images = transformers.BlipImageProcessor(size={"height": 64, "width": 64})
    transformers.BlipProcessor(images, tokenizer).save_pretrained(tmp_path)
    text = TINY | {"vocab_size": len(words), "bos_token_id": 2, "sep_token_id": 3, "eos_token_id": 3}
    torch.manual_seed(0)
    config = transformers.BlipConfig(text_config=text, vision_config=VISION)
    transformers.BlipForConditionalGeneration(config).save_pretrained(tmp_path)
    vlm = open_vlm(TransformersModel(model=str(tmp_path), temperature=1), None)
    (reply,) = vlm.ask([Question("k", "caption", answers.Caption, (picture(),), {"caption": ""})])
    assert set(reply.answer.caption.split()) <= set(words[5:])
    with pytest.raises(UserError, match="only writes captions, and cannot answer picture_score"):
        list(vlm.ask([score(0)]))


def test_a_model_that_cannot_be_used_is_one_line(published, tiny, tmp_path):
    def refuses(why, name=str(tmp_path / "model")):
        with pytest.raises(UserError, match=f"^vlm.model: .*{why}"):
            open_vlm(TransformersModel(model=name), None)

    refuses("no such folder")
    refuses("a llama model does not answer questions about images", published(SMOLLM))
    shutil.copytree(tiny.model, tmp_path / "model")
    (tmp_path / "model/model.safetensors").write_bytes(b"half")
    refuses("incomplete")
    remote = {"model_type": "own", "auto_map": {"AutoConfig": "own.Config"}}
    (tmp_path / "model/config.json").write_text(json.dumps(remote))
    refuses("remote code is never run")


def written(processor, wish, answer=answers.Caption, max_tokens=40, one_sentence=False, start=""):
    """What becomes of a model that wants to write these words, whatever it is made to write."""
    tokenizer = processor.tokenizer
    style = Style(max_tokens, 0.0, 1.0, one_sentence, seed=0, start=start)
    writer = Writer(answer, Vocabulary(tokenizer, [tokenizer.eos_token_id], []), style, "Assistant:")
    wanted = tokenizer.encode(wish, add_special_tokens=False)
    while not writer.is_done:
        logits_V = torch.zeros(len(tokenizer))
        logits_V[[*wanted[len(writer.tokens) :], tokenizer.eos_token_id][0]] = 1
        writer.step(logits_V)
    return writer.text


def test_a_dictated_start_is_part_of_the_answer_but_never_all_of_it(processor):
    found = [written(processor, wish, answers.Instruction, start="Add a") for wish in (" hat.", ".")]
    assert found == ["Add a hat.", ""]


def test_free_text_ends_with_a_whole_sentence(processor):
    text = " A U.S. flag of 1.5 m. It waves in the wind"
    assert written(processor, text) == text.strip()
    assert written(processor, text, max_tokens=16) == "A U.S. flag of 1.5 m."
    assert written(processor, text, one_sentence=True) == "A U.S. flag of 1.5 m."
    assert written(processor, text, max_tokens=3) is None
    assert written(processor, " A cat. It sits. It sits. It sits. It") == "A cat. It sits."


@pytest.mark.parametrize(("score", "follows"), [(1, False), (10, True), (6, True)])
def test_a_closed_field_is_the_models_choice_unless_that_is_a_contradiction(processor, score, follows):
    text = written(processor, f" Reason: Seen.\nScore: {score}\nFollows: Yes", answers.EditVerdict)
    assert text == f"Reason: Seen.\nScore: {score}\nFollows: {follows}"


@pytest.mark.integration
@pytest.mark.parametrize(("precision", "dtype"), [("auto", torch.float32), ("bf16", torch.bfloat16)])
def test_a_cpu_runs_the_model_in_the_recipes_precision(tiny, precision, dtype):
    vlm = open_vlm(tiny.model_copy(update={"device": "cpu"}), None, Inference(precision=precision))
    (reply,) = vlm.ask([score(0)])
    assert reply.answer is not None
    assert vlm._model._model.dtype == dtype


@pytest.mark.usefixtures("ray_session")
def test_one_batch_of_records_loads_one_copy_of_the_model(tiny):
    def count_workers(records, **resources):
        return limit_workers_to_memory(Resources(**resources), tiny, records=records).workers

    assert count_workers(tiny.choose_batch()) == 1
    assert count_workers(tiny.choose_batch() + 1) == min(2, count_workers(None))
    assert count_workers(1, workers=3) == 3


@pytest.mark.parametrize("max_aspect", [200, 0])
def test_an_image_that_the_processor_refuses_costs_only_its_question(tiny, monkeypatch, max_aspect):
    call = transformers.Idefics3Processor.__call__

    def refuse_strips(self, images, **more):
        if any(one.width > max_aspect * one.height for row in images for one in row):
            raise ValueError("the aspect ratio is too large")
        return call(self, images=images, **more)

    monkeypatch.setattr(transformers.Idefics3Processor, "__call__", refuse_strips)
    asked = [score(0), replace(score(1), images=(picture(width=300, height=1),)), score(2)]
    # A processor that refuses every image is broken, which no record is blamed for.
    with nullcontext() if max_aspect else pytest.raises(ValueError, match="aspect ratio"):
        assert [reply.problem for reply in open_vlm(tiny, None).ask(asked)] == [None, "no_answer", None]
