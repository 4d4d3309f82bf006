"""Tables of results, and keeping the output of libraries out of them."""

from __future__ import annotations

import io
import os

import pytest
from rich.console import Console

from nextscale.assets.planner.plan import StageResult
from nextscale.infra.outputs.catalogue import Counts
from nextscale.pipelines.api.console import stage_table, stdout_to_stderr

RESULT = StageResult(
    "t2i/filtered", "t2i-0000", Counts(total=9, kept=7, rejected={"small": 2}), 1.25, False, "f"
)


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
