"""The progress of a command, as plain lines and as bars, and the line about each finished output."""

import io
import re
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

import pyte
import pytest
from rich.console import Console
from tests.waiting import wait_until

from nextscale.assets.stage_result import StageResult
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.model.download_progress import track_download
from nextscale.pipelines.api.result_lines import done_line
from nextscale.pipelines.api.views import lines
from nextscale.pipelines.api.views.bars import BarView
from nextscale.pipelines.api.views.lines import LineView

COUNTS = Counts(total=9, kept=7, rejected={"small": 2})
RESULT = StageResult("t2i/filtered", "t2i-0000", COUNTS, 1.25, False, "f")


@pytest.fixture
def clock(monkeypatch):
    """The clock of the jobs' rates. It stands still unless a test sets `now`."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("nextscale.infra.launching.job_progress.time", clock)
    return clock


def play(view, clock):
    """Show a short job from its start to its end, as the second of five outputs."""
    view.position.expect(5, [("t2i/filtered", "t2i-0000"), ("a", None), ("b", None), ("c", None)])
    with view:
        report = view.watch(RESULT.asset, RESULT.partition)
        report.figures(3, {"loss": 3.21459, "loss/text": 1.0, "tokens_per_second": 812.4})
        for done in range(1, 4):
            clock.now += 2
            report.progress(done, 3, "steps")
        report.log("a [bold] remark")
        view.finish(RESULT)


def draw(view, columns):
    """Return the lines that a terminal shows for the present state of a view."""
    view.bars.refresh()
    screen = pyte.Screen(columns, 24)
    pyte.Stream(screen).feed(view.bars.console.file.getvalue().replace("\n", "\r\n"))
    return [line.rstrip() for line in screen.display if line.strip()]


def make_bars(columns):
    return BarView(Console(file=io.StringIO(), force_terminal=True, width=columns, _environ={}))


def test_lines_show_the_start_the_progress_and_the_end(capsys, monkeypatch, clock):
    monkeypatch.setattr(lines, "SECONDS_BETWEEN_LINES", 0.0)
    play(LineView(), clock)
    shown = capsys.readouterr()
    assert shown.out == ""
    assert [line.removeprefix("t2i/filtered [t2i-0000]: ") for line in shown.err.splitlines()] == [
        "started (asset 2 of 5)",
        "1/3 steps, loss 3.215, 812 tokens/s",
        "2/3 steps, 2.0 s each, 0:00:02 left, loss 3.215, 812 tokens/s",
        "3/3 steps, loss 3.215, 812 tokens/s",
        "a [bold] remark",
        "9 in = 7 kept + 2 rejected + 0 errored (1.2 s); rejected: small 2",
    ]


def test_brief_lines_show_only_warnings_the_end_and_progress_after_a_silence(capsys, monkeypatch, clock):
    monkeypatch.setattr(lines, "SECONDS_BETWEEN_LINES", 0.0)
    with lines.brief_lines():
        play(LineView(), clock)
        slow = LineView()
    slow.watch("packs/sft", None).log("warning: few records")
    assert capsys.readouterr().err.splitlines() == [done_line(RESULT), "packs/sft: warning: few records"]
    assert not LineView().is_brief
    monkeypatch.setattr(lines, "BRIEF_SILENCE_SECONDS", 0.01)
    with slow:
        slow.watch("training/sft", None).progress(1, 40, "steps")
        wait_until(lambda: "1/40 steps" in capsys.readouterr().err, "a line on the progress")


def test_lines_do_not_come_faster_than_one_can_read(capsys, monkeypatch):
    monkeypatch.setattr(lines, "time", SimpleNamespace(monotonic=count(step=1e-4).__next__))
    report = LineView().watch("packs/alignment", None)
    for done in range(10_000):
        report.progress(done, 10_000, "packs")
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_a_job_that_reports_nothing_still_gets_lines(capsys, monkeypatch):
    assert lines.LONGEST_SILENCE_SECONDS * 17 / 16 < 10
    monkeypatch.setattr(lines, "LONGEST_SILENCE_SECONDS", 0.01)

    def wait_for(pattern):
        wait_until(lambda: re.search(pattern, capsys.readouterr().err), pattern)

    with LineView() as view:
        view.show_phase("listing the sources")
        wait_for("listing the sources")
        report = view.watch("tokens/t2i", None)
        wait_for(r"tokens/t2i: running for 0:00:\d\d\n")
        report.progress(0, 40, "documents")
        wait_for(r"tokens/t2i: running for 0:00:\d\d, 0/40 documents\n")


def test_bars_leave_one_line_for_each_asset(clock):
    play(view := make_bars(100), clock)
    assert draw(view, 100) == ["a [bold] remark", done_line(RESULT)]


@pytest.mark.parametrize("columns", [80, 160])
def test_the_bar_and_the_counts_fit_beside_a_long_name_and_large_numbers(clock, columns):
    name = "evaluation/a_stage_with_a_very_long_name_that_a_user_chose/fixed_prompts"
    with make_bars(columns) as view:
        view.position.expect(61, [(name, "t2i-0000|256"), *((str(number), None) for number in range(49))])
        report = view.watch(name, "t2i-0000|256")
        report.progress(5_000_000, 12_345_678, "documents")  # An earlier run has done these.
        report.figures(1, {"loss": 9.0, "loss/held_out": 3.402})
        clock.now = 1000
        report.progress(6_234_567, 12_345_678, "documents")
        report.figures(2, {"loss": 3.215})
        heading, bar, metrics = draw(view, columns)
    assert heading.endswith("  asset 12 of 61  0:16:40")
    assert (name in heading) == (columns == 160)
    half = columns // 8
    assert bar == f"  {'━' * half}{'─' * half}  6,234,567/12,345,678 documents  1,235/s  1:22:30 left"
    assert metrics == "  loss 3.215  held-out loss 3.402"


@pytest.mark.parametrize("encoding", ["utf-8", "ascii"])
def test_a_narrow_terminal_keeps_the_count_and_gets_no_stacked_lines(encoding):
    stream = type("Stream", (io.StringIO,), {"encoding": encoding})()
    with BarView(Console(file=stream, force_terminal=True, width=30, _environ={})) as view:
        report = view.watch("evaluation/pretrain_256/fixed_prompts", None)
        for done in range(1, 6):
            report.progress(done, 120, "steps")
            _heading, bar = draw(view, 30)
    assert "5/120 steps" in bar
    assert stream.getvalue().isascii() == (encoding == "ascii")


def test_jobs_that_do_not_fit_on_the_screen_are_counted_by_asset():
    outputs = [("t2i/scored" if number < 30 else "tokens/t2i", f"t2i-{number:04}") for number in range(40)]
    with make_bars(80) as view:
        view.bars.console.height = 24
        view.position.expect(40, outputs)
        for output in outputs:
            view.watch(*output).progress(1, 4, "images")
        shown = draw(view, 80)
    assert "t2i/scored [t2i-0001]  asset 2 of 40" in shown[2]
    assert shown[14:] == ["  and 33 more: t2i/scored 23, tokens/t2i 10"]


def test_the_rate_starts_again_with_each_phase_of_a_job(clock):
    with make_bars(80) as view:
        report = view.watch("evaluation/sft/metrics", None)
        for clock.now, done, unit in ((0, 0, "generated"), (100, 10, "generated"), (101, 0, "judged")):
            report.progress(done, 10, unit)
        assert draw(view, 80)[1].endswith("0/10 judged")
        clock.now = 102
        report.progress(5, 10, "judged")
        assert draw(view, 80)[1].endswith("5/10 judged  5.0/s  0:00:01 left")


def test_a_policy_shows_its_rewards_and_a_name_cannot_control_the_terminal():
    with make_bars(80) as view:
        view.watch("[red]rl\x1b[2J", None).figures(1, {"loss": 0.0, "reward/colour": 0.5})
        heading, metrics = draw(view, 80)
    assert r"[red]rl\x1b[2J" in heading
    assert metrics == "  reward colour 0.5"


def test_a_download_has_a_bar_until_it_ends():
    with make_bars(80) as view:
        with suppress(ConnectionError), track_download("owner/model") as hub_bar:
            hub_bar(name="huggingface_hub.snapshot_download", total=335_000_000).update(20_000_000)
            wait_until(
                lambda: draw(view, 80)[-1:] and "20/335 MB" in draw(view, 80)[-1], "the download's bar"
            )
            assert "download owner/model" in draw(view, 80)[0]
            raise ConnectionError
        assert draw(view, 80) == []


LOSSES = {"steps": 120, "first": {"loss": 5.1}, "last": {"loss": 3.2, "loss/held_out": 3.4}}
TRAINED = "120 steps, loss 5.10 to 3.20, held-out loss 3.40"
HELD_OUT = Counts(total=40, kept=39, rejected={"held_out": 1})


@pytest.mark.parametrize(
    ("asset", "counts", "metadata", "expected"),
    [
        ("training/pretrain", Counts(total=27, kept=27), LOSSES, TRAINED),
        (
            "training/sft",
            Counts(total=27, kept=20, rejected={"not_reached": 7}),
            LOSSES,
            f"{TRAINED}; read 20 of 27 packs",
        ),
        (
            "tokenizer/pixel",
            HELD_OUT,
            LOSSES,
            f"{TRAINED}; learnt from 39 of 40 images; left out: held_out 1",
        ),
        (
            "tokenizer/joint",
            Counts(),
            {"codebook_size": 1024, "images": 36},
            "fitted 1,024 codes to 36 images",
        ),
        ("tokenizer/joint", Counts(), {}, "imported the pretrained weights"),
        ("packs/sft", HELD_OUT, {"packs": 27}, "39 of 40 documents in 27 packs; left out: held_out 1"),
        ("evaluation/tokenizer", Counts(total=1, kept=1), {}, "reconstructed 1 image"),
        ("edit/subsets", Counts(), {"subsets": 5, "dropped": 1}, "audited 5 subsets and dropped 1"),
        ("used/t2i", Counts(), {}, "finished"),
        ("tokens/t2i", Counts(), {}, "0 in = 0 kept + 0 rejected + 0 errored"),
    ],
)
def test_a_finished_output_is_described_in_its_own_terms(tmp_path, asset, counts, metadata, expected):
    manifest = Manifest(
        asset=asset, partition=None, fingerprint="f", files=(), counts=counts, metadata=metadata
    )
    Output(str(tmp_path)).commit(manifest)
    assert (
        done_line(StageResult(asset, None, counts, 2.0, False, str(tmp_path)))
        == f"{asset}: {expected} (2.0 s)"
    )
