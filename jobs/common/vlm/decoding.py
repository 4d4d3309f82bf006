"""Constrain a local model's decoding, so that its answer has the required format whatever the model.

Field labels are forced, a closed field can only take one of its allowed values, and a labelled text ends with
its line. Each row of a batch has its own `Writer`, which sees only that row's logits and has its own random
generator.

Shapes: B rows of a batch, T tokens, V vocabulary.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from pydantic import BaseModel
from torch import Tensor

from nextscale.jobs.common.runtime.batch_runner import require_finite
from nextscale.jobs.common.vlm.answer_format import is_free, label, options, text_fields
from nextscale.jobs.common.vlm.invalid_answers import is_contradiction

_SENTENCE_END = re.compile(
    r"""(?<!\b[A-Z])(?<!\b(?:Mr|Ms|Dr|St|vs|\.g|\.e))(?<!\bMrs)[.!?]["”')]?(?=\s)|[。]"""
)


@dataclass(frozen=True)
class Vocabulary:
    """A text tokenizer, with the ids of the tokens that end an answer and of the banned tokens."""

    tokenizer: Any
    ends: list[int]
    banned: list[int]


@dataclass(frozen=True)
class Style:
    """The sampling settings for the free-text fields of an answer."""

    max_tokens: int
    """The token budget for all free-text fields of an answer together."""
    temperature: float
    repetition_penalty: float
    one_sentence: bool
    seed: int
    opening: str = ""
    """A prefill that the model continues in a single-text answer, and that is left out of the answer."""
    start: str = ""
    """A prefill that the model continues in a single-text answer, and that is kept as the answer's start."""


class Writer:
    """A constrained decoder that chooses the tokens of one answer, step by step, from the model's logits.

    Args:
        answer: the answer's schema. Each field must be text or have a finite list of `options`.
        vocabulary: the model's text tokenizer and special tokens.
        style: the sampling settings for free text.
        prompt: the text before the answer, formatted with the model's chat template.
    """

    def __init__(self, answer: type[BaseModel], vocabulary: Vocabulary, style: Style, prompt: str) -> None:
        self._answer, self._vocabulary, self._style = answer, vocabulary, style
        self._random = torch.Generator().manual_seed(style.seed)
        self._logits_V = torch.empty(0)
        space = "" if prompt[-1:].isspace() else " "
        self._steps = self._write(space)
        dictated = style.opening or style.start
        self.prompt = f"{prompt}{space}{dictated}" if dictated else prompt
        self.tokens: list[int] = []
        self.is_done = False
        self.text: str | None = None
        """The finished answer's text, or None if `max_tokens` ran out before a sentence was complete."""

    def step(self, logits_V: Tensor) -> int:
        """Choose the next token from the model's logits (on the CPU), or an end token once done."""
        self._logits_V = logits_V
        if (token := next(self._steps, None)) is None:
            self.is_done = True
            return self._vocabulary.ends[0]
        self.tokens.append(token)
        return token

    @property
    def raw(self) -> str:
        """The text of all tokens generated so far, including any unfinished sentence."""
        return self._decode(self.tokens).strip()

    def _write(self, space: str) -> Generator[int]:
        fields = self._answer.model_fields
        if len(fields) == 1 and is_free(self._answer):
            self.text = yield from self._write_free_text(self._style.max_tokens, one_line=False)
            if self.text and self._style.opening:
                self.text = self.text[0].upper() + self.text[1:]
            elif self.text and self._style.start:
                whole = f"{self._style.start}{' ' * (self.text[0] not in ',.:;!?')}{self.text}"
                # The prefill alone is not an answer.
                self.text = whole if re.search(r"\w", self.text) else ""
            return
        values: dict[str, Any] = {}
        for name, field in fields.items():
            start = ("\n" if values else space) + label(name)
            if field.annotation is str:
                yield from self._encode(start)
                budget = self._style.max_tokens // len(text_fields(self._answer))
                values[name] = yield from self._write_free_text(budget, one_line=True)
                if values[name] is None:
                    return
            else:
                allowed = [
                    v for v in options(field) if not is_contradiction(self._answer, values | {name: v})
                ]
                values[name] = yield from self._choose(start, allowed)
        self.text = "\n".join(f"{label(name)} {value}" for name, value in values.items())

    def _choose(self, start: str, values: Sequence[Any]) -> Generator[int, None, Any]:
        """Make the model pick one of `values` by constrained greedy decoding, and return the chosen value.

        The generator yields the tokens of the field's label, `start`, and then the tokens of the value.
        """
        words = [(("no", "yes")[value] if isinstance(value, bool) else str(value), value) for value in values]
        left = {
            tuple(self._encode(f"{start} {spelt}")): value
            for word, value in words
            for spelt in (word, word.capitalize())
        }
        while True:
            following = sorted({tokens[0] for tokens in left if tokens})
            # One value may be a prefix of another: "1" is complete unless the model itself prefers to
            # continue to "10".
            if () in left and int(self._logits_V.argmax()) not in following:
                return left[()]
            token = following[int(self._logits_V[following].argmax())]
            left = {tokens[1:]: value for tokens, value in left.items() if tokens[:1] == (token,)}
            yield token

    def _write_free_text(self, budget: int, one_line: bool) -> Generator[int, None, str | None]:
        """Yield sampled tokens until a free text ends, and return the text.

        If the budget runs out or a sentence repeats, only the complete sentences before that are returned.
        The result is None if there is no complete sentence.
        """
        tokens: list[int] = []
        text = ""
        while (token := self._sample(tokens, may_end=bool(text.strip()))) not in self._vocabulary.ends:
            text = self._decode([*tokens, token]).lstrip()
            if one_line and "\n" in text:
                return text.partition("\n")[0].strip()
            ends = [found.end() for found in _SENTENCE_END.finditer(text)]
            sentences = [text[start:end].strip() for start, end in zip([0, *ends], ends, strict=False)]
            if ends and sentences[-1] in sentences[:-1]:
                return text[: ends[-2]]
            if len(tokens) == budget or (ends and self._style.one_sentence):
                return text[: ends[-1]] if ends else None
            tokens.append(token)
            yield token
        return text.strip()

    def _sample(self, written: list[int], may_end: bool) -> int:
        style, logits_V = self._style, self._logits_V.clone()
        # The repetition penalty of transformers also covers the prompt and the padding, and so depends on the
        # batch. This one covers only the answer.
        seen = logits_V[written]
        logits_V[written] = torch.where(
            seen > 0, seen / style.repetition_penalty, seen * style.repetition_penalty
        )
        logits_V[self._vocabulary.banned + ([] if may_end else self._vocabulary.ends)] = -torch.inf
        if not style.temperature:
            return int(logits_V.argmax())
        return int(torch.multinomial((logits_V / style.temperature).softmax(0), 1, generator=self._random))

    def _encode(self, text: str) -> list[int]:
        return list(self._vocabulary.tokenizer.encode(text, add_special_tokens=False))

    def _decode(self, tokens: list[int]) -> str:
        return str(self._vocabulary.tokenizer.decode(tokens, skip_special_tokens=True))


def build_generate_arguments(writers: Sequence[Writer]) -> dict[str, Any]:
    """Return keyword arguments that make transformers' `generate` take each row's tokens from its `Writer`.

    Generation stops when all writers are done. It raises a `UserError` if the model has overflowed.
    """

    def dictate(_ids_BT: Tensor, logits_BV: Tensor) -> Tensor:
        on_cpu_BV = logits_BV.float().cpu()
        # A model may exclude tokens with a logit of minus infinity, so only each row's maximum is checked.
        require_finite(on_cpu_BV.amax(1)[[not one.is_done for one in writers]], "vlm.model")
        tokens = [one.step(row) for one, row in zip(writers, on_cpu_BV, strict=True)]
        tokens_B1 = torch.tensor(tokens, device=logits_BV.device)[:, None]
        return torch.full_like(logits_BV, -torch.inf).scatter_(1, tokens_B1, 0.0)

    def are_done(ids_BT: Tensor, *_: Any, **__: Any) -> Tensor:
        return torch.tensor([one.is_done for one in writers], device=ids_BT.device)

    return {"logits_processor": [dictate], "stopping_criteria": [are_done]}
