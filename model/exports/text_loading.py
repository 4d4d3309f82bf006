"""Load a text tokenizer by its name in a recipe. The built-in tokenizer needs no torch."""

from __future__ import annotations

from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.resolve import text_tokenizer_of
from nextscale.model.text import TextTokenizer, load_text_tokenizer


def load_text(name: str) -> TextTokenizer:
    """Load the text tokenizer called `name`. The name of an exported model selects that model's tokenizer.

    Raises:
        UserError: the tokenizer cannot be loaded.
    """
    with blame_setting("model.text_tokenizer", "Use builtin, a local folder or a hub name"):
        return load_text_tokenizer(text_tokenizer_of(name))
