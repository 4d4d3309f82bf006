"""Implement `nextscale flops`, which counts an image's FLOPs as the paper does and for the real model."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.options import JsonOption

if TYPE_CHECKING:
    from nextscale.model.scales import ScaleSchedule
    from nextscale.model.transformer.config import TransformerConfig

TEXT_VOCABULARY = 152_064
"""The size of the text vocabulary: the number of rows in Qwen2.5-7B's embedding table."""
END_ID = 151_643
CODEBOOK_SIZE = 32_768
CODEBOOK_WIDTH = 40
PAPER_WIDTHS = (2048, 4096)
PRINTED_RATIO = "eq. 11 prints 5.96 for h = 4096, but its numbers are those of h = 2048"

Figure = tuple[str, str, float | None, float]
"""A row of the model's FLOPs table: JSON key, label, value for textbook layers or None, value for the model.
"""


def flops(
    preset: Annotated[
        str,
        typer.Option(
            help="Transformer preset: `tiny`, `small`, `2b` or `7b` (Qwen2.5-7B's shapes), with Qwen2.5's "
            "vocabulary and 32,768 codes."
        ),
    ] = "7b",
    level: Annotated[int, typer.Option(help="Resolution of a square image: 256, 512 or 1024.")] = 1024,
    prefix: Annotated[int, typer.Option(help="Number of prompt tokens before the image.")] = 100,
    hidden: Annotated[
        list[int] | None,
        typer.Option(help="Layer width h for the paper's comparison. Repeatable. Default: 2048 and 4096."),
    ] = None,
    experts: Annotated[
        int, typer.Option(help="Mixture of experts: experts per feed-forward layer; 0 means dense.")
    ] = 0,
    active_experts: Annotated[int, typer.Option(help="Mixture of experts: active experts per token.")] = 0,
    as_json: JsonOption = False,
) -> None:
    """Count the FLOPs per image, both as in the paper (appendix A.2) and for the real architecture.

    The first table reproduces the paper's analysis. One textbook layer of width h costs 12 h^2 per computed
    token and 4 h per (query, key) pair (eq. 8). A diffusion transformer computes every token of the image in
    every step (MMDiT, eq. 9); next-scale prediction computes each token once, with a KV cache (NextFlow, eq.
    10). Eq. 11 is the ratio of the two. The paper's text and numbers disagree on what eq. 10 sums over, so
    each interpretation has its own row, and rows that match the printed numbers are marked.

    The second table counts the FLOPs of generating one image and of training on it with the real model,
    including grouped-query attention, SwiGLU and the output head. Guidance adds a pass without the prompt.
    One multiply-add is 2 FLOPs. In a mixture of experts, the router and the active experts are counted;
    together, the active experts are as wide as the dense layer.

    Examples:

    - `nextscale flops`: the paper's 1024x1024 image and the 7B model
    - `nextscale flops --level 512 --prefix 0`: a smaller image without a prompt
    - `nextscale flops --preset small --hidden 768`: another model, and another width for the paper's layer
    - `nextscale flops --json`: exact numbers
    """
    widths = tuple(hidden or PAPER_WIDTHS)
    if prefix < 0:
        raise UserError(f"must be 0 or more tokens, not {prefix}", "--prefix")
    if min(widths) < 1:
        raise UserError(f"must be 1 or more, not {min(widths)}", "--hidden")

    from nextscale.model.flops import level_schedule
    from nextscale.model.transformer.config import TransformerConfig
    from nextscale.pipelines.api.console import make_console, start_table

    try:
        config = TransformerConfig.preset(
            preset,
            text_vocabulary=TEXT_VOCABULARY,
            codebook_size=CODEBOOK_SIZE,
            codebook_width=CODEBOOK_WIDTH,
            end_id=END_ID,
        )
    except ValueError as error:
        raise UserError(str(error), "--preset") from error
    try:
        config = replace(config, experts=experts, active_experts=active_experts)
    except ValueError as error:
        raise UserError(str(error), "--experts") from error
    try:
        schedule = level_schedule(level)
    except ValueError as error:
        raise UserError(str(error), "--level") from error
    rows, figures = _paper_rows(schedule, prefix, widths), _figures(config, schedule, prefix)
    if as_json:
        values = {key: {"textbook": textbook, "model": model} for key, _, textbook, model in figures}
        options = {"preset": preset, "level": level, "prefix": prefix}
        print(json.dumps(options | {"paper": rows, "model": values}))
        return

    size = f"{schedule.width}x{schedule.height}"
    print(f"paper, A.2: FLOPs of one textbook layer for a {size} image in {len(schedule.grids)} steps")
    table = start_table(("",), ("tokens", "h^2", "h", *(f"ratio, h={h}" for h in widths)), ("",))
    for row in rows:
        counts = [f"{row[name]:,}" for name in ("tokens", "square", "linear")]
        ratios = [f"{row['ratios'][h]:.2f}" if row["ratios"] else "" for h in widths]
        table.add_row(row["name"], *counts, *ratios, "as printed" if row["printed"] else "")
    make_console().print(table)
    if any(row["printed"] and row["ratios"] for row in rows):
        print(PRINTED_RATIO)
    print(f"\nmodel: a {size} image after a prompt of {prefix:,} tokens, all {config.layers} layers")
    table = start_table(("",), ("textbook layers", preset))
    for _, label, textbook, model in figures:
        table.add_row(label, _number(textbook), _number(model))
    make_console().print(table)


def _paper_rows(schedule: ScaleSchedule, prefix: int, widths: Sequence[int]) -> list[dict[str, Any]]:
    """Build the rows of the paper's FLOPs comparison of MMDiT and NextFlow, as JSON values.

    A row's `ratios` holds MMDiT's FLOPs divided by the row's FLOPs, for each layer width.
    """
    from nextscale.model.flops import PRINTED_MMDIT, PRINTED_NEXTFLOW, flops_ratio, mmdit_cost, readings

    mmdit = mmdit_cost(schedule)
    costs = {"MMDiT": mmdit} | {f"NextFlow, {r.name}": r.cost for r in readings(schedule, prefix)}
    return [
        {
            "name": name,
            "tokens": cost.tokens,
            "pairs": cost.pairs,
            "square": cost.square,
            "linear": cost.linear,
            "printed": cost in (PRINTED_MMDIT, PRINTED_NEXTFLOW),
            "ratios": {} if cost is mmdit else {h: flops_ratio(mmdit, cost, h) for h in widths},
        }
        for name, cost in costs.items()
    ]


def _figures(config: TransformerConfig, schedule: ScaleSchedule, prefix: int) -> list[Figure]:
    """Build the rows of the model's table: per-token costs, generation and training FLOPs, ratio to MMDiT."""
    from nextscale.model import flops as f

    position, unit = f.position_flops(config), config.layers * config.hidden**2
    projections, feed_forward = f.attention_flops(1, 0, 1), f.feed_forward_flops(1, 1)
    here, alone = ", h^2 per token and layer", "logits of codes only"
    cache = f.cache_bytes(config)
    book_cache = cache * config.heads // config.kv_heads
    # Guidance adds a pass without the prompt.
    books = [f.textbook_flops(config, f.generation_passes(schedule, n)) for n in (prefix, 0)]
    reals = [f.generation_flops(config, schedule, n) for n in (prefix, 0)]
    codes = [f.generation_flops(config, schedule, n, codes_only=True).total for n in (prefix, 0)]
    book, real = books[0], reals[0]
    guided = [sum(flops.total for flops in both) for both in (books, reals)]
    once, recomputed = (f.training_flops(config, schedule, prefix, recompute=r) for r in (False, True))
    passes, diffusion = f.generation_passes(schedule, prefix), f.mmdit_passes(schedule)
    book_ratio = f.textbook_flops(config, diffusion).layers / f.textbook_flops(config, passes).layers
    real_ratio = f.model_flops(config, diffusion).layers / f.model_flops(config, passes).layers
    return [
        ("projections_h2", f"attention matrices{here}", projections, position.projections / unit),
        ("feed_forward_h2", f"feed-forward{here}", feed_forward, position.feed_forward / unit),
        ("matrices_h2", f"all matrices{here}", projections + feed_forward, position.layers / unit),
        ("head_token", "output head, FLOPs per token", None, position.head),
        ("cache_bytes_token", "KV cache, bytes per token (bf16)", book_cache, cache),
        ("matrices", "layer matrices", book.matrices, real.matrices),
        ("attention", "attention pairs", book.attention, real.attention),
        ("head", "output head, whole vocabulary", None, real.head),
        ("generation", "generation, without guidance", book.total, real.total),
        ("generation_guided", "generation, with guidance", guided[0], guided[1]),
        ("generation_codes", f"without guidance, {alone}", None, codes[0]),
        ("generation_codes_guided", f"with guidance, {alone}", None, sum(codes)),
        ("training", "training, forward and backward", None, once),
        ("training_checkpointed", "training, with gradient checkpointing", None, recomputed),
        ("mmdit_ratio", "ratio to MMDiT with such layers (eq. 11)", book_ratio, real_ratio),
    ]


def _number(value: float | None) -> str:
    """Format a table cell: two decimals below 1,000, all digits below 10^7, and otherwise as `1.72e14`."""
    if value is None:
        return ""
    if value < 1000:
        return f"{value:.2f}"
    if value < 10**7:
        return f"{value:,.0f}"
    mantissa, exponent = f"{value:.2e}".split("e")
    return f"{mantissa}e{int(exponent)}"
