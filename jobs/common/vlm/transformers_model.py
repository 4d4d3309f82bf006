"""Load an image-text-to-text model from the transformers library, and run it on batches of requests."""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from PIL import Image
from safetensors import safe_open
from transformers import (
    MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING,
    AutoConfig,
    AutoModelForImageTextToText,
    AutoProcessor,
    GenerationConfig,
)

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import explain_out_of_memory
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Network, Runner, resolve_device
from nextscale.jobs.common.vlm.answer_format import options
from nextscale.jobs.common.vlm.answers import Caption
from nextscale.jobs.common.vlm.decoding import Style, Vocabulary, Writer, build_generate_arguments
from nextscale.jobs.common.vlm.request import Request
from nextscale.jobs.common.vlm.settings import SUGGESTED_MODEL, TransformersModel
from nextscale.model.exports.errors import blame_setting
from nextscale.model.hub import local_folder
from nextscale.model.pretrained import load_published, quiet

_FIX = f"Use an image-text-to-text model from transformers, such as {SUGGESTED_MODEL}"

_TILING = ("do_image_splitting", "crop_to_patches", "do_pan_and_scan")
"""The names that different image processors use for the option that splits an image into tiles."""

_OVERFLOWING_IN_FP16 = re.compile(r"gemma|t5|pix2struct")
"""The types of language models whose activations are known to exceed the range of fp16."""

_LABEL_TOKENS = 256
"""The token allowance for an answer's labels and choices, in addition to `max_tokens` of free text."""


def require_supported(name: str) -> None:
    """Check, without the weights, that transformers supports a model and can build its processor.

    Raises:
        UserError: the model is missing, cannot answer questions about images, or needs another package.
    """
    _read_config(name)
    with blame_setting("vlm.model", _FIX):
        _load_processor(local_folder(name, weights=False), split_images=False)


def _read_config(name: str) -> Any:
    """Read a model's transformers configuration. A `UserError` says if it is missing or unsupported."""
    with blame_setting("vlm.model", _FIX):
        folder = local_folder(name, weights=False)
        try:
            with quiet():
                config = AutoConfig.from_pretrained(folder, trust_remote_code=False)
        except (OSError, ValueError, KeyError) as error:
            raise ValueError(
                "transformers does not know its architecture, and remote code is never run"
            ) from error
        if type(config) not in MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING:
            raise ValueError(f"a {config.model_type} model does not answer questions about images")
    return config


def count_weights(name: str) -> int:
    """Return a model's parameter count from its safetensors headers, downloading the files if necessary.

    Raises:
        UserError: the model is missing or unsupported, or its files are incomplete.
    """
    _read_config(name)
    with blame_setting("vlm.model", _FIX):
        files: list[Any] = [safe_open(file, "np") for file in local_folder(name).glob("model*.safetensors")]
    return sum(math.prod(file.get_slice(key).get_shape()) for file in files for key in file.keys())  # noqa: SIM118


class Model:
    """A loaded vision-language model with its processor, in the precision that `Runner` chooses for it."""

    def __init__(self, settings: TransformersModel, inference: Inference | None = None) -> None:
        self._settings = settings
        self._device = resolve_device(settings.device, "vlm.device")
        language_model = _read_config(settings.model).get_text_config(decoder=True).model_type
        runner = Runner(self._device, inference or PLAIN_INFERENCE)
        self._dtype = runner.choose_dtype(allow_fp16=not _OVERFLOWING_IN_FP16.search(language_model))
        # The weights are already in their dtype, so the runner that halves the batches must not autocast.
        self._batches = Runner(self._device, Inference(precision="fp32"))
        self._network = Network(self._answer_together, cpu_batch=sys.maxsize, gpu_batch=sys.maxsize)
        with blame_setting("vlm.model", _FIX):
            self._processor = _load_processor(
                local_folder(settings.model, weights=False), settings.split_images
            )
            self._model = load_published(AutoModelForImageTextToText, settings.model, dtype=self._dtype)
        with explain_out_of_memory(
            "the model does not fit in GPU memory", "vlm.device", "Set it to cpu, or free the GPU"
        ):
            self._model.to(self._device)
        tokenizer, theirs = self._processor.tokenizer, self._model.generation_config
        named = theirs.eos_token_id if isinstance(theirs.eos_token_id, list) else [theirs.eos_token_id]
        ends = [one for one in (*named, tokenizer.eos_token_id, tokenizer.sep_token_id) if one is not None]
        special = {id_: str(one) for id_, one in tokenizer.added_tokens_decoder.items() if one.special}
        size = self._model.config.get_text_config(decoder=True).vocab_size
        thinks = [id_ for word, id_ in tokenizer.get_added_vocab().items() if word == "<think>"]
        banned = [one for one in (*special, *thinks) if one < size and one not in ends]
        self._vocabulary = Vocabulary(tokenizer, ends, banned)
        self._special = re.compile("|".join(map(re.escape, special.values())) or "$^")
        # The checkpoint's own beam search, penalties and sampling are turned off, because they would change
        # the logits before the writers see them.
        self._model.generation_config = GenerationConfig(
            bos_token_id=theirs.bos_token_id,
            decoder_start_token_id=theirs.decoder_start_token_id,
            pad_token_id=tokenizer.pad_token_id,
        )

    def answer(
        self, requests: Sequence[Request[Any]], images: Sequence[list[Image.Image]], styles: Sequence[Style]
    ) -> list[tuple[Writer, int]]:
        """Generate answers for a batch, and return each request's finished `Writer` and prompt token count.

        All requests must have the same number of images. A GPU that runs out of memory splits the batch.

        Raises:
            UserError: the model cannot answer this kind of question, its logits are not finite, or
                memory ran out.
        """
        return list(self._batches.over(list(zip(requests, images, styles, strict=True)), self._network))

    def _answer_together(
        self, rows: list[tuple[Request[Any], list[Image.Image], Style]]
    ) -> list[tuple[Writer, int]]:
        """Answer requests in one call of the model. New writers make a repeated call sample the same."""
        requests, images, styles = map(list, zip(*rows, strict=True))
        if not self._processor.chat_template:
            styles = [replace(style, opening="") for style in styles]
        writers = [
            Writer(request.question.answer, self._vocabulary, style, self._prompt(request))
            for request, style in zip(requests, styles, strict=True)
        ]
        prompts = [writer.prompt for writer in writers]
        what, keys = "a batch does not fit into memory", "vlm.batch_size or vlm.max_side"
        if self._device == "cuda":
            what, keys = "one request does not fit into the GPU", "vlm.max_side"
        fix = f"Lower {keys}, then run again: finished answers are kept"
        with explain_out_of_memory(what, "vlm", fix), quiet(), computing_on(self._settings.threads):
            inputs = self._inputs(prompts, images).to(self._device, dtype=self._dtype)
            self._model.generate(
                **inputs,
                max_new_tokens=self._settings.max_tokens + _LABEL_TOKENS,
                **build_generate_arguments(writers),
            )
        lengths = inputs["attention_mask"].sum(1).tolist() if "input_ids" in inputs else [0] * len(writers)
        return list(zip(writers, lengths, strict=True))

    def _inputs(self, prompts: list[str], images: Sequence[list[Image.Image]]) -> Any:
        if not self._processor.chat_template:
            given = {"text": prompts, "padding": True} if any(prompts) else {}
            return self._processor(images=[one for (one,) in images], return_tensors="pt", **given)
        begin = self._processor.tokenizer.bos_token
        return self._processor(
            text=prompts,
            images=list(images) if images[0] else None,
            padding=True,
            add_special_tokens=not (begin and prompts[0].startswith(begin)),
            return_tensors="pt",
        )

    def _prompt(self, request: Request[Any]) -> str:
        question = request.question
        fields = question.answer.model_fields
        if other := [name for name, one in fields.items() if one.annotation is not str and not options(one)]:
            what = (
                f"{question.answer.__name__}.{other[0]} is not a string, choice, boolean or bounded integer"
            )
            raise UserError(what, "vlm.kind", "Use a server for such answers")
        # A caption may contain a special token such as `<image>`.
        text = self._special.sub(" ", request.text)
        if not self._processor.chat_template:
            if question.answer is not Caption:
                what = f"without a chat template it only writes captions, and cannot answer {question.prompt}"
                raise UserError(what, "vlm.model", _FIX)
            return request.text if question.prompt in self._settings.prompts else ""
        content = [*({"type": "image"} for _ in question.images), {"type": "text", "text": text}]
        with quiet():  # A template without a reasoning mode does not know `enable_thinking`.
            prompt: str = self._processor.apply_chat_template(
                [{"role": "user", "content": content}], add_generation_prompt=True, enable_thinking=False
            )
        return f"{prompt}\n</think>\n\n" if prompt.rstrip().endswith("<think>") else prompt


def _load_processor(folder: Path, split_images: bool) -> Any:
    """Load the processor that converts texts and images to a model's inputs, and configure it for batching.

    Raises:
        ValueError: the folder has no loadable processor.
    """
    try:
        with quiet():
            processor = AutoProcessor.from_pretrained(folder, trust_remote_code=False)
        tokenizer, images = processor.tokenizer, processor.image_processor
    except (OSError, ValueError, AttributeError, ImportError) as error:
        why = str(error).strip().partition("\n")[0]
        raise ValueError(f"its processor cannot be loaded ({why})") from error
    tokenizer.padding_side = "left"  # Generation continues from the last position of each row.
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    for name in _TILING:
        if hasattr(images, name):
            setattr(images, name, split_images)
    if not split_images and hasattr(
        images, "max_image_size"
    ):  # SmolVLM would otherwise first upscale to four tiles per side.
        images.size = type(images.size)(**images.max_image_size)
    return processor
