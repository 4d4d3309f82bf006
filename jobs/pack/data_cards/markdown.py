"""Render a data card as Markdown."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from nextscale.infra.outputs.catalogue import Counts
from nextscale.jobs.pack.data_cards.card import DataCard
from nextscale.jobs.pack.data_cards.licences import OTHER
from nextscale.jobs.pack.data_cards.settings import Step

_MAX_LICENCE_ROWS = 50
"""The maximum number of rows in the licence table. Further rows are summed into one."""


def as_markdown(card: DataCard) -> str:
    """Render a stage's data card as Markdown for GitHub and Hugging Face."""
    sections = (_mixture, _sources, _licences, _protection, _forgotten, _filters)
    blocks = [f"# Data card for stage {_code(card.recipe.stage)}"]
    return "\n\n".join([*blocks, *(block for section in sections for block in section(card))]) + "\n"


def render_dataset_readme(
    card: DataCard, left_out: Mapping[str, int], noun: str, task: str, privacy: str, fallbacks: Iterable[str]
) -> str:
    """Render the README of an exported dataset.

    Args:
        left_out: the number of omitted documents, by reason.
        noun: the word for one document, such as "edit".
        task: the dataset's task category on the Hugging Face Hub.
        privacy: the paragraph that says which private data the export has removed.
        fallbacks: the clauses that count the captions which are only a folder's name, or a placeholder.
    """
    blocks = [
        f"---\ntask_categories:\n- {task}\n---",
        "# Data card",
        f"This dataset has {sum(one.documents for one in card.licences):,} {noun}s, curated with "
        "nextscale. Each has the `license`, `author` and `origin` that its source states, if any.",
        *(f"{one}. Such a caption was not written for its image." for one in fallbacks),
        *(f"Curated {noun}s that are left out as {why}: {number:,}." for why, number in left_out.items()),
        *_sources(card),
        *_licences(card),
        *_protection(card, privacy),
        *_filters(card),
    ]
    return "\n\n".join(blocks) + "\n"


def _mixture(card: DataCard) -> Iterator[str]:
    if not card.portions:
        yield "This stage's packs were deleted, so its documents and their licences cannot be counted."
        return
    documents, tokens = (sum(getattr(one, name) for one in card.portions) for name in ("documents", "tokens"))
    yield (
        f"This stage's packs contain {documents:,} documents and {tokens:,} tokens, including repeats. "
        "Training reads them in random order, and may stop before the end of the first epoch."
    )
    selected = card.recipe.portions
    yield _table(
        ("portion", "selection", "documents", "tokens", "share"),
        (
            (
                _code(one.portion),
                selected.get(one.portion, ""),
                one.documents,
                one.tokens,
                f"{one.tokens / tokens:.1%}",
            )
            for one in card.portions
        ),
    )
    if drops := card.recipe.drops:
        yield f"Within their families, only these drops are used: {', '.join(map(_code, drops))}."


def _sources(card: DataCard) -> Iterator[str]:
    yield "## Sources"
    rows = (
        (_code(f"{one.family}/{one.part}".rstrip("/")), _code(one.kind), one.origin)
        for one in card.recipe.sources
    )
    yield _table(("source", "kind", "origin"), rows)
    if card.recipe.credits:
        yield "\n".join(f"- {credit}" for credit in card.recipe.credits)


def _licences(card: DataCard) -> Iterator[str]:
    if not card.licences:
        return
    yield "## Licences"
    yield "Licences are as stated by the records or declared in the recipe. They have not been verified."
    if any(OTHER in one.licence.split("+") for one in card.licences):
        yield f"{_code(OTHER)} stands for terms other than a common licence."
    rows: list[Sequence[object]] = [
        (one.family, _code(one.source) if one.source else "not traced", _code(one.licence), one.documents)
        for one in card.licences[:_MAX_LICENCE_ROWS]
    ]
    if rest := card.licences[_MAX_LICENCE_ROWS:]:
        rows.append(("", "", f"{len(rest):,} more rows", sum(one.documents for one in rest)))
    yield _table(("family", "source", "licence", "documents"), rows)


def _protection(card: DataCard, privacy: str = "") -> Iterator[str]:
    yield "## Personal data and benchmarks"
    yield privacy or card.recipe.redaction or "E-mail addresses and phone numbers are not redacted."
    if not any(card.recipe.benchmarks.values()):
        yield "No source is decontaminated against a benchmark."
        return
    rows = (
        (_code(family), ", ".join(map(_code, names)) or "none")
        for family, names in card.recipe.benchmarks.items()
    )
    yield _table(("source", "decontaminated against"), rows)


def _forgotten(card: DataCard) -> Iterator[str]:
    yield "## Forgotten records"
    packs = card.counts.get(f"packs/{card.recipe.stage}")
    if not card.recipe.forgotten:
        yield "No records had been forgotten (excluded on request) when the stage was packed."
    else:
        left_out = (
            f" Documents excluded as a result: {packs.rejected.get('forgotten', 0):,}." if packs else ""
        )
        yield f"Record and document ids forgotten before packing: {card.recipe.forgotten:,}.{left_out}"
    if card.forgotten_since:
        yield f"**Documents forgotten after this model was trained on them: {card.forgotten_since:,}.**"


def _filters(card: DataCard) -> Iterator[str]:
    if card.corrections:
        yield "## Corrections"
        yield "After the filters, the dataset's maintainers corrected these numbers of documents."
        yield _table(
            ("step", "rejected", "kept against a filter", "text changed"),
            ((_code(key), *numbers.values()) for key, numbers in card.corrections.items()),
        )
    yield "## Filters"
    yield "In each step, in = kept + rejected + errored. A rejected record is counted under its first reason."
    rows = (
        (_code(key), one.total, one.kept, sum(one.rejected.values()), one.errored)
        for key, one in card.counts.items()
    )
    yield _table(("step", "in", "kept", "rejected", "errored"), rows)
    for step in card.recipe.steps:
        yield from _step(step, card.counts.get(step.key))


def _step(step: Step, counts: Counts | None) -> Iterator[str]:
    rejected = counts.rejected if counts else {}
    if not (step.filters or step.settings or rejected):
        return
    yield f"### {_code(step.key)}"
    yield step.description if counts else f"{step.description} Its counts are not available."
    rows = [
        (_code(one.reason), one.measure, one.limit, rejected.get(one.reason, 0) if counts else "")
        for one in step.filters
    ]
    limited = {one.reason for one in step.filters}
    rows += [(_code(reason), "", "", number) for reason, number in rejected.items() if reason not in limited]
    if rows:
        yield _table(("reason", "measure", "kept if", "rejected"), rows)
    if step.settings:
        yield f"Settings: {', '.join(_code(f'{key}: {value}') for key, value in step.settings.items())}."


def _code(text: str) -> str:
    return f"`{text.replace('`', '')}`"


def _table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    def cell(value: object) -> str:
        return f"{value:,}" if isinstance(value, int) else " ".join(str(value).split()).replace("|", r"\|")

    return "\n".join(f"| {' | '.join(map(cell, row))} |" for row in (head, ["---"] * len(head), *rows))
