"""Choose the tokens of a local model's answer, so that it has its form whatever the model.

Labels are dictated, a closed field may only take one of its values, and free text ends with its line. Each
row of a batch has a `Writer`, which sees only its own logits and has its own random numbers.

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

from nextscale.jobs.vlm.answer_format import is_free, label, options, text_fields
from nextscale.jobs.vlm.invalid_answers import is_contradiction

_SENTENCE_END = re.compile(
    r"""(?<!\b[A-Z])(?<!\b(?:Mr|Ms|Dr|St|vs|\.g|\.e))(?<!\bMrs)[.!?]["”')]?(?=\s)|[。]"""
)


@dataclass(frozen=True)
class Vocabulary:
    """A text tokenizer, and its special tokens: those that end an answer, and all others."""

    tokenizer: Any
    ends: list[int]
    banned: list[int]


@dataclass(frozen=True)
class Style:
    """How free text is written."""

    max_tokens: int
    """For all free text of an answer."""
    temperature: float
    repetition_penalty: float
    one_sentence: bool
    seed: int
    opening: str = ""
    """Words that a single text continues, and that are no part of it."""
    start: str = ""
    """Words that a single text begins with."""


class Writer:
    """Writes one answer.

    Args:
        answer: each field is text, or has `options`.
        vocabulary: the model's.
        style: of the free text.
        prompt: up to the answer, in the model's chat template.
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
        """The finished answer; None if `max_tokens` did not suffice for a sentence."""

    def step(self, logits_V: Tensor) -> int:
        """The next token, given the model's logits on the CPU; an end token once the answer is done."""
        self._logits_V = logits_V
        if (token := next(self._steps, None)) is None:
            self.is_done = True
            return self._vocabulary.ends[0]
        self.tokens.append(token)
        return token

    @property
    def raw(self) -> str:
        """All that was written, also an unfinished sentence."""
        return self._decode(self.tokens).strip()

    def _write(self, space: str) -> Generator[int, None, None]:
        fields = self._answer.model_fields
        if len(fields) == 1 and is_free(self._answer):
            self.text = yield from self._free(self._style.max_tokens, one_line=False)
            if self.text and self._style.opening:
                self.text = self.text[0].upper() + self.text[1:]
            elif self.text and self._style.start:
                whole = f"{self._style.start}{' ' * (self.text[0] not in ',.:;!?')}{self.text}"
                self.text = whole if re.search(r"\w", self.text) else ""  # the start alone is no answer
            return
        values: dict[str, Any] = {}
        for name, field in fields.items():
            start = ("\n" if values else space) + label(name)
            if field.annotation is str:
                yield from self._encode(start)
                budget = self._style.max_tokens // len(text_fields(self._answer))
                values[name] = yield from self._free(budget, one_line=True)
                if values[name] is None:
                    return
            else:
                allowed = [
                    v for v in options(field) if not is_contradiction(self._answer, values | {name: v})
                ]
                values[name] = yield from self._choose(start, allowed)
        self.text = "\n".join(f"{label(name)} {value}" for name, value in values.items())

    def _choose(self, start: str, values: Sequence[Any]) -> Generator[int, None, Any]:
        """Follow the likeliest token among the spellings of the values, until one is complete."""
        words = [(("no", "yes")[value] if isinstance(value, bool) else str(value), value) for value in values]
        left = {
            tuple(self._encode(f"{start} {spelt}")): value
            for word, value in words
            for spelt in (word, word.capitalize())
        }
        while True:
            following = sorted({tokens[0] for tokens in left if tokens})
            # A 1 is complete, unless the model would go on to 10 of its own accord.
            if () in left and int(self._logits_V.argmax()) not in following:
                return left[()]
            token = following[int(self._logits_V[following].argmax())]
            left = {tokens[1:]: value for tokens, value in left.items() if tokens[:1] == (token,)}
            yield token

    def _free(self, budget: int, one_line: bool) -> Generator[int, None, str | None]:
        """Text up to its end. If it runs out of tokens or repeats a sentence, its finished sentences."""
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
        # Not transformers' penalty, which also covers the prompt and the padding, and so depends on a batch.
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


def steering(writers: Sequence[Writer]) -> dict[str, Any]:
    """Arguments with which transformers' `generate` takes each token from the writers, until all are done."""

    def dictate(_ids_BT: Tensor, logits_BV: Tensor) -> Tensor:
        tokens = [one.step(row) for one, row in zip(writers, logits_BV.float().cpu(), strict=True)]
        tokens_B1 = torch.tensor(tokens, device=logits_BV.device)[:, None]
        return torch.full_like(logits_BV, -torch.inf).scatter_(1, tokens_B1, 0.0)

    def are_done(ids_BT: Tensor, *_: Any, **__: Any) -> Tensor:
        return torch.tensor([one.is_done for one in writers], device=ids_BT.device)

    return {"logits_processor": [dictate], "stopping_criteria": [are_done]}
