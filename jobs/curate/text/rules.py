"""The filter rules that a text must pass to be kept: Gopher's rules (Rae et al., arXiv 2112.11446, A1)."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.jobs.curate.rules import Rule


class _ProseRule(Rule):
    """A filter rule for prose that exempts dialogues, which may rightly be short, code or a list."""

    may_be_missing = True

    def values(self, records: pa.Table) -> npt.NDArray[np.float64]:
        """Return the rule's measure for each record, or NaN for a dialogue, which then passes."""
        found = super().values(records)
        if "turns" not in records.column_names:
            return found
        return np.where(np.asarray(records["turns"].is_null()), found, np.nan)


RULES = (
    _ProseRule("short", "min_characters", "characters", "characters"),
    Rule("long", "max_characters", "characters", "characters"),
    _ProseRule("few_words", "min_words", "words", "words"),
    _ProseRule("symbols", "max_symbols", "symbols", "hash signs and ellipses per word"),
    _ProseRule("not_words", "min_alphabetic", "alphabetic", "share of words with a letter"),
    _ProseRule("word_length", "min_word_length", "word_length", "average characters per word"),
    _ProseRule("word_length", "max_word_length", "word_length", "average characters per word"),
    _ProseRule("no_stop_words", "min_stop_words", "stop_words", "distinct stop words"),
    _ProseRule("bullets", "max_bullet_lines", "bullet_lines", "share of lines that begin with a bullet"),
    _ProseRule("ellipses", "max_ellipsis_lines", "ellipsis_lines", "share of lines that end in an ellipsis"),
    _ProseRule(
        "repeated_lines", "max_repeated_lines", "repeated_lines", "share of lines that repeat another"
    ),
    _ProseRule(
        "repeated_phrase", "max_top_phrase", "top_phrase", "share of text in the most frequent word pair"
    ),
)
"""The text filter rules, in the order in which they are applied. The first broken rule is the reason."""
