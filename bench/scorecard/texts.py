"""Score the checks of training texts, on texts by people and on texts that end up in datasets by mistake.

`real_texts.py` describes `DATA`. `bad_texts.jsonl` has equally many texts of seven kinds, a seventh of them
in other languages than English. A model wrote and labelled them, without seeing the rules. All texts are held
out, so this part has no split for tuning. It calls `check_text` of this checkout, and takes seconds.

A text is *caught* if it is changed or rejected. The bad texts are checked twice: as answers of nextscale's
own VLM, and as a user's texts, which get the benefit of the doubt.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from bench.scorecard.real_texts import sample_real_texts
from bench.scorecard.scoring import Setup, count_decisions

Groups = Mapping[str, Sequence[str]]


class Checked(Protocol):
    """The fields of a result of `check_text` that are scored."""

    @property
    def text(self) -> str | None:
        """The cleaned text, or None if the text is rejected."""

    @property
    def reason(self) -> str | None:
        """The reason why the text was changed or rejected."""

    @property
    def doubt(self) -> str | None:
        """The reason for a warning about a text that is kept."""


def score(setup: Setup) -> list[dict[str, Any]]:
    """Check the real and the bad texts, and count the decisions in total, by dataset and by kind."""
    from nextscale.jobs.common.media.text_checks import check_text

    if setup.split == "tuning":
        raise ValueError("all texts of this part are held out; tune on other data")
    return count_checks(check_text, sample_real_texts(setup.data), read_bad_texts())


def read_bad_texts() -> dict[str, list[str]]:
    """Return the model-labelled bad texts by their kind."""
    texts = defaultdict[str, list[str]](list)
    for row in map(json.loads, Path(__file__).with_name("bad_texts.jsonl").read_bytes().splitlines()):
        texts[row["kind"]].append(row["text"])
    return dict(texts)


def count_checks(check: Callable[[str, bool], Checked], real: Groups, bad: Groups) -> list[dict[str, Any]]:
    """Build the entries of the results. Each entry's recall is the fraction of texts that its decision fits.

    Args:
        check: a function of a text, and of whether nextscale's own VLM wrote that text.
        real: the texts by people, by dataset.
        bad: the bad texts, by kind.
    """
    decisions: tuple[tuple[str, Groups, bool, Callable[[Checked], bool]], ...] = (
        ("a person's text is kept unchanged", real, False, lambda one: not _is_caught(one)),
        ("a person's text gets no warning", real, False, lambda one: not one.doubt),
        ("a VLM's bad text is caught", bad, True, _is_caught),
        ("a user's bad text is caught", bad, False, _is_caught),
        ("a user's bad text is caught or gets a warning", bad, False, _is_noticed),
    )
    entries = []
    for decision, groups, by_model, holds in decisions:
        outcomes = {
            f"{decision}: {name}": [(True, holds(check(text, by_model))) for text in texts]
            for name, texts in groups.items()
        }
        total = [outcome for some in outcomes.values() for outcome in some]
        entries += [
            count_decisions(name, "after", some) for name, some in {decision: total, **outcomes}.items()
        ]
    return entries


def _is_caught(result: Checked) -> bool:
    return result.text is None or result.reason is not None


def _is_noticed(result: Checked) -> bool:
    return _is_caught(result) or result.doubt is not None
