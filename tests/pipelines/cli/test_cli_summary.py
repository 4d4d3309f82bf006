"""The summary of a run with several families has one row for each, in which no record is lost."""

import re

import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.assets.stage_result import StageResult
from nextscale.infra.outputs.catalogue import Counts
from nextscale.pipelines.api.build import RunResult
from nextscale.pipelines.cli.formatting.summary import print_summary
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.data.flows import find_flows


@pytest.fixture
def summarise(tmp_path, capsys, monkeypatch):
    """Print the summary of the demo's curation, in which each flow's last stage rejects 2 and fails on 1."""
    monkeypatch.setenv("COLUMNS", "80")
    recipe = load_recipe(ALL_FAMILIES)

    def summarise(verbose=False, without=""):
        outputs = []
        for flow in find_flows(job_assets(recipe)):
            total = 2 * 997 if flow.origin == "combined" else 1000
            counts = dict.fromkeys(flow.stages, Counts(total=total, kept=total))
            counts[flow.stages[-1]] = Counts(total=total, kept=total - 3, rejected={"small": 2}, errored=1)
            outputs += [
                StageResult(
                    asset=key, partition=None, counts=one, seconds=1, reused=False, folder=str(tmp_path)
                )
                for key, one in counts.items()
                if key != without
            ]
        monkeypatch.setattr(
            "nextscale.pipelines.cli.formatting.summary._VLM_LIMITS", {}
        )  # No output has a manifest.
        print_summary(RunResult(str(tmp_path), recipe, outputs, [], []), 1, verbose)
        return capsys.readouterr().out

    return summarise


def read_rows(summary):
    return [line.split() for line in summary.splitlines() if re.match(r"\w+ +[\d,]+ +[\d,]+ ", line)]


def test_each_family_has_one_row_that_adds_up(summarise):
    summary = summarise()
    rows = {family: rest for family, *rest in read_rows(summary)}
    assert len(read_rows(summary)) == len(rows) == 7
    assert rows["edit"] == ["2,000", "1,991", "6", "3", "pairs", "small"]
    assert rows["subject"] == ["1,000", "997", "2", "1", "pairs", "small"]
    assert "the subject pairs come from 997 of 1,000 images (2 rejected, 1 errored)\n" in summary


def test_an_unfinished_run_names_the_last_stage_of_each_family(summarise):
    rows = {family: rest for family, *rest in read_rows(summarise(without="edit/mixed"))}
    assert rows["edit"] == ["2,000", "1,994", "4", "2", "pairs", "edit/synthetic"]
    assert rows["t2i"][-1] == "t2i/captioned"


def test_verbose_lists_every_flow_and_reason(summarise):
    summary = summarise(verbose=True)
    assert [row[0] for row in read_rows(summary)].count("edit") == 3
    assert "\nrejected texts: small 2\n" in summary
    assert "\nrejected combined edit pairs: small 2\n" in summary
