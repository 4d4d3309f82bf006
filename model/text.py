"""Convert text to token ids and back, with the built-in tokenizer or any that transformers can load."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Protocol

from tokenizers import Tokenizer

from nextscale.model.chat_template import (
    extract_system_separators,
    extract_turn_separators,
    processor_template,
)
from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.hub import local_folder

BUILTIN = "builtin"
BUILTIN_FILE = Path(__file__).with_name("builtin-text-tokenizer.json")
END_TOKEN, USER_TOKEN, ASSISTANT_TOKEN = "<|end|>", "<|user|>", "<|assistant|>"

_VOCABULARY_FILES = ("tokenizer.json", "vocab.json", "*.model")

Ids = tuple[int, ...]


@dataclass(frozen=True)
class _SystemMarkers:
    """The token ids around a system prompt.

    They replace `Markers.begin`, and therefore any default system prompt in the chat template.
    """

    begin: Ids
    question: Ids
    """The ids between the system prompt and the first question."""
    space: str
    """The space that ends the chat template's text before a system prompt, or an empty string.

    The space is tokenised with the first word of the system prompt.
    """
    question_space: str


@dataclass(frozen=True)
class Markers:
    """The token ids that separate the turns of a dialogue.

    They contain special tokens, which ordinary text never encodes to.
    """

    begin: Ids
    """The ids before the first question."""
    answer: Ids
    """The ids between a question and its answer."""
    end: Ids
    """The token that ends each answer. The model learns to write it."""
    go_on: Ids
    """The ids between the token that ends an answer and the next question."""
    question_space: str = ""
    """The space that ends the chat template's text before a question, as in `User: `, or an empty string.

    The space is tokenised with the first word of the question.
    """
    answer_space: str = ""
    """The space that ends the chat template's text before an answer, or an empty string.

    The space is tokenised with the first word of the answer.
    """
    system: _SystemMarkers | None = None
    """The ids around a system prompt, or None if the chat template has no turn for a system prompt."""


class TextTokenizer(Protocol):
    """The interface of a text tokenizer, whose ids run from 0 to `size` - 1."""

    @property
    def size(self) -> int:
        """The number of ids in the vocabulary."""

    @property
    def end_id(self) -> int:
        """The id of the end-of-document token. No text encodes to it."""

    @property
    def markers(self) -> Markers | None:
        """The token ids that separate the turns of a dialogue, or None if the tokenizer defines none."""

    def encode(self, text: str) -> list[int]:
        """Return the token ids of a text, without the end token."""

    def decode(self, ids: Sequence[int]) -> str:
        """Return the text of token ids, omitting special tokens."""


def load_text_tokenizer(name: str = BUILTIN) -> TextTokenizer:
    """Load a text tokenizer.

    Args:
        name: `builtin`, a local folder, or a hub name that transformers' AutoTokenizer loads. Code that
            comes with a tokenizer is never run.

    Raises:
        ValueError: the tokenizer cannot be loaded or has no end-of-document token.
    """
    return _BuiltinTokenizer() if name == BUILTIN else _PretrainedTokenizer(name)


def without_added_markers(text: TextTokenizer) -> TextTokenizer:
    """Return the built-in tokenizer without its two dialogue markers, for weights that lack their rows.

    Any other tokenizer is returned unchanged.
    """
    return _BuiltinTokenizer(has_markers=False) if isinstance(text, _BuiltinTokenizer) else text


def begin_id_of(text: TextTokenizer) -> int | None:
    """Return the id of the token that a tokenizer puts before every text, as Llama's does, or None."""
    return text.begin_id if isinstance(text, _PretrainedTokenizer) else None


def list_marker_ids(text: TextTokenizer) -> list[int]:
    """Return the ids of the special tokens in a tokenizer's chat markers, without their ordinary words."""
    assert isinstance(text, _Loaded)
    if (markers := text.markers) is None:
        return []
    of_system = (*markers.system.begin, *markers.system.question) if markers.system else ()
    return sorted(
        {*markers.begin, *markers.answer, *markers.end, *markers.go_on, *of_system} & text.added_ids()
    )


def has_vocabulary(folder: Path) -> bool:
    """Return whether a model's folder contains the vocabulary files of a text tokenizer."""
    return any(any(folder.glob(pattern)) for pattern in _VOCABULARY_FILES)


def same_ids(one: TextTokenizer, other: TextTokenizer) -> bool:
    """Return whether two tokenizers give every ordinary token the same id.

    Added tokens are ignored, because an -Instruct model adds or renames some tokens of its base model.
    """
    assert isinstance(one, _Loaded)
    assert isinstance(other, _Loaded)
    added = one.added_ids() | other.added_ids()
    first, second = (
        {token: id_ for token, id_ in text.vocabulary().items() if id_ not in added} for text in (one, other)
    )
    return first == second


def save_text_tokenizer(name: str, folder: Path) -> None:
    """Copy a published tokenizer into a folder, with its chat template and without the model's other files.

    Raises:
        ValueError: the tokenizer cannot be loaded.
    """
    _read_published(name).save_pretrained(folder)


@cache
def _read_builtin() -> tuple[Tokenizer, dict[str, int]]:
    """Read the built-in tokenizer and its vocabulary. All callers share them, and must not change them."""
    tokenizer = Tokenizer.from_file(str(BUILTIN_FILE))
    # Special tokens that occur in a caption are ordinary text.
    tokenizer.encode_special_tokens = True
    return tokenizer, tokenizer.get_vocab()


class _BuiltinTokenizer:
    """A small byte-level BPE for English captions; lossless for any text without lone surrogates."""

    def __init__(self, has_markers: bool = True) -> None:
        self._tokenizer, known = _read_builtin()
        self.size: int = self._tokenizer.get_vocab_size(with_added_tokens=has_markers)
        self.end_id: int = known[END_TOKEN]
        user, answer = (known[USER_TOKEN],), (known[ASSISTANT_TOKEN],)
        self.markers: Markers | None = Markers(user, answer, (self.end_id,), user) if has_markers else None

    def encode(self, text: str) -> list[int]:
        ids: list[int] = self._tokenizer.encode(text, add_special_tokens=False).ids
        return ids

    def decode(self, ids: Sequence[int]) -> str:
        text: str = self._tokenizer.decode(list(ids), skip_special_tokens=True)
        return text

    def vocabulary(self) -> dict[str, int]:
        return dict(self._tokenizer.get_vocab())

    def added_ids(self) -> set[int]:
        return set(self._tokenizer.get_added_tokens_decoder())


class _PretrainedTokenizer:
    """A wrapper around the transformers tokenizer of a published language model, such as Qwen2.5."""

    def __init__(self, name: str) -> None:
        self._tokenizer = _read_published(name)
        if self._tokenizer.eos_token_id is None:
            raise ValueError(f"the text tokenizer {name!r} has no end-of-document token")
        # This exceeds the number of tokens if the ids have gaps.
        self.size: int = max(self.vocabulary().values()) + 1
        self.end_id: int = self._tokenizer.eos_token_id
        # Many tokenizers name a `bos_token` that they do not use, and their models do worse with it.
        bos: int | None = self._tokenizer.bos_token_id
        self.begin_id = bos if self._tokenizer.encode("a")[:1] == [bos] else None
        self.markers: Markers | None = self._markers()

    def encode(self, text: str) -> list[int]:
        # Here, too, special tokens that occur in a text are ordinary text.
        ids: list[int] = self._tokenizer.encode(
            text, add_special_tokens=False, split_special_tokens=True, verbose=False
        )
        return ids

    def decode(self, ids: Sequence[int]) -> str:
        text: str = self._tokenizer.decode(
            list(ids), skip_special_tokens=True, clean_up_tokenization_spaces=False
        )
        return text

    def vocabulary(self) -> dict[str, int]:
        return dict(self._tokenizer.get_vocab())

    def added_ids(self) -> set[int]:
        return set(self._tokenizer.added_tokens_decoder)

    def _markers(self) -> Markers | None:
        """Derive the dialogue markers from the chat template, or return None if it has no usable template."""
        if (pieces := extract_turn_separators(self._tokenizer)) is None:
            return None
        of_system = extract_system_separators(self._tokenizer)
        self._declare_special("".join((*pieces, *(of_system or ()))))
        (begin, question_space), (answer, answer_space), (between, _) = map(self._marker, pieces)
        # An answer ends with the first special token after it. Spaces before that are not worth learning.
        special = {id_ for id_, token in self._tokenizer.added_tokens_decoder.items() if token.special}
        end = next((at for at, id_ in enumerate(between) if id_ in special), None)
        if end is None:
            return None
        system = None
        if of_system:
            (before, space), (after, last_space) = map(self._marker, of_system)
            system = _SystemMarkers(before, after, space, last_space)
        ending, go_on = between[end : end + 1], between[end + 1 :]
        return Markers(begin, answer, ending, go_on, question_space, answer_space, system)

    def _marker(self, piece: str) -> tuple[Ids, str]:
        """Tokenise a piece of the chat template, and return its ids and its trailing space separately.

        The space is split off because it belongs to the token of the next word.
        """
        ids = tuple(self._tokenizer.encode(piece.removesuffix(" "), add_special_tokens=False))
        # SentencePiece adds a space before every text.
        adds_space = self.encode("a a") == 2 * self.encode("a")
        return ids, " " if piece.endswith(" ") and not adds_space else ""

    def _declare_special(self, markers: str) -> None:
        """Make all added tokens in the markers special, so that no text can contain them and forge a turn."""
        for token in self._tokenizer.added_tokens_decoder.values():
            if token.content in markers and not token.special:
                token.special = True
                self._tokenizer.add_tokens(token, special_tokens=True)


_Loaded = _BuiltinTokenizer | _PretrainedTokenizer


def _read_published(name: str) -> Any:
    """Load a tokenizer with transformers. If it has no chat template, use that of the model's processor."""
    from transformers import AutoTokenizer

    from nextscale.model.pretrained import quiet  # loads torch

    folder = local_folder(name, weights=False)
    try:
        with quiet(), explain_lfs_pointers(folder):
            _check_sentencepiece_models(folder)
            tokenizer: Any = AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
        tokenizer.chat_template = tokenizer.chat_template or processor_template(folder)
    except Exception as error:  # transformers passes on exceptions of the libraries it uses
        why = " ".join(str(error).split())
        raise ValueError(f"cannot load the text tokenizer {name!r}: {why}") from error
    # If the tokenizer's files are missing, transformers builds a tokenizer that drops all text.
    if not has_vocabulary(folder) and not tokenizer.decode(tokenizer.encode("a"), skip_special_tokens=True):
        raise ValueError(f"cannot load the text tokenizer {name!r}: it has no tokenizer.json")
    return tokenizer


def _check_sentencepiece_models(folder: Path) -> None:
    """Raise a `ValueError` if a tokenizer would be converted from an empty or truncated SentencePiece model.

    transformers converts an empty model into a tokenizer that drops all text, and takes a truncated model for
    a file of tiktoken.
    """
    if (folder / "tokenizer.json").exists() or not find_spec("sentencepiece"):
        return
    for file in folder.glob("*.model"):
        with file.open("rb") as stream:
            if stream.read(1) not in (b"", b"\n"):  # A SentencePiece model starts with this byte.
                continue
        try:
            import_module("sentencepiece").SentencePieceProcessor(str(file))
        except (RuntimeError, OSError, ValueError) as error:
            raise ValueError(f"{file.name} is damaged. Download it again") from error
