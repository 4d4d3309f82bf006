"""Away from a terminal: plain lines, progress now and then, and no control characters."""

from __future__ import annotations

import io
import os
import re
from itertools import count
from types import SimpleNamespace

import pytest
from rich.console import Console

from nextscale.assets.planner.plan import StageResult
from nextscale.infra.catalogue import Counts
from nextscale.pipelines.api import console
from nextscale.pipelines.api.console import (
    BarView,
    LineView,
    View,
    format_figures,
    format_pace,
    stage_table,
    stdout_to_stderr,
)

RESULT = StageResult(
    "t2i/filtered", "t2i-0000", Counts(total=9, kept=7, rejected={"small": 2}), 1.25, False, "f"
)


def play(view: View) -> None:
    """A short job, from start to end, in a view."""
    with view:
        report = view.watch(RESULT.asset, RESULT.partition)
        report.figures(3, {"loss": 3.21459, "tokens/s": 812.0})
        for done in range(1, 4):
            report.progress(done, 3, "pictures")
        report.picture("funnel", "somewhere.png")
        report.log("a [bold] remark")
        view.finish(RESULT)


def test_lines_tell_start_progress_figures_and_end(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(console, "SECONDS_BETWEEN_LINES", 0.0)
    play(LineView())
    shown = capsys.readouterr()
    assert shown.out == ""
    assert shown.err.splitlines() == [
        "t2i/filtered [t2i-0000]: started",
        *(f"t2i/filtered [t2i-0000]: {n}/3 pictures  step 3  loss 3.215  tokens/s 812" for n in (1, 2, 3)),
        "t2i/filtered [t2i-0000]: a [bold] remark",
        "t2i/filtered [t2i-0000]: 9 in = 7 kept + 2 rejected + 0 errored (1.2 s); rejected: small 2",
    ]


def test_lines_do_not_come_faster_than_one_can_read(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(console, "time", SimpleNamespace(monotonic=count(step=1e-4).__next__))
    view = LineView()
    report = view.watch("packs/alignment", None)
    for done in range(10_000):
        report.progress(done, 10_000, "packs")
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_a_long_wait_is_told(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(console, "SECONDS_BETWEEN_LINES", 0.0)
    monkeypatch.setattr(console, "LONG_SECONDS", 0.0)
    report = LineView().watch("training/first", None)
    for done in (201, 202):  # an earlier run did the first 200
        report.progress(done, 800, "steps")
    _, first, second = capsys.readouterr().err.splitlines()
    assert first == "training/first: 201/800 steps"
    assert re.fullmatch(r"training/first: 202/800 steps, \S+ s each, \d+:\d\d:\d\d left", second)
    assert format_pace(6.3, 598) == ", 6.3 s each, 1:02:47 left"


def test_bars_leave_one_line_for_each_asset() -> None:
    stream = io.StringIO()
    view = BarView(Console(file=stream, force_terminal=True, width=100, highlight=False))
    play(view)
    text = stream.getvalue()
    assert "9 in = 7 kept + 2 rejected + 0 errored (1.2 s); rejected: small 2" in text
    assert "a [bold] remark" in text
    assert not view.bars.tasks


def test_figures_are_short() -> None:
    assert format_figures(7, {"loss": 1 / 3}) == "step 7  loss 0.3333"
    assert len(format_figures(1, {f"scale {n}": n / 3 for n in range(50)})) < 100


def test_the_table_holds_every_number() -> None:
    stream = io.StringIO()
    reused = StageResult("packs/alignment", None, Counts(total=12345, kept=12345), 0.0, True, "f")
    Console(file=stream, width=120).print(stage_table([RESULT, reused]))
    rows = [line.split() for line in stream.getvalue().splitlines()]
    assert rows[0] == ["asset", "in", "kept", "rejected", "errored", "time"]
    assert rows[1] == ["t2i/filtered", "[t2i-0000]", "9", "7", "2", "0", "1.2", "s"]
    assert rows[2] == ["packs/alignment", "12,345", "12,345", "0", "0", "reused"]


@pytest.mark.parametrize("width", [70, 80, 200])
def test_no_count_is_cut_where_the_terminal_is_narrow(width: int) -> None:
    stream = io.StringIO()
    counts = Counts(total=1_234_567_890, kept=1_134_567_890, rejected={"small": 99_999_999}, errored=1)
    name = "evaluation/pretrain_256/fixed_prompts"
    Console(file=stream, width=width).print(
        stage_table([StageResult(name, "t2i-0000|256", counts, 12345.6, False, "f")])
    )
    text = stream.getvalue()
    assert max(map(len, text.splitlines())) <= width
    for number in ("1,234,567,890", "1,134,567,890", "99,999,999", "12,345.6 s"):
        assert number in text
    names = "".join(
        line[: line.find("  ") if "  " in line else None].strip() for line in text.splitlines()[1:]
    )
    assert names.replace(" ", "") == f"{name}[t2i-0000|256]"


def test_what_libraries_print_stays_out_of_the_result(capfd: pytest.CaptureFixture[str]) -> None:
    with stdout_to_stderr():
        os.write(1, b"native ")
        os.system("echo child")
    os.write(1, b"{}")
    assert tuple(capfd.readouterr()) == ("{}", "native child\n")
