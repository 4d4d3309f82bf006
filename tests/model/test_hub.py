"""Downloads from a hub: the commit that a mirror really serves, and the progress that they report."""

import os
import pty
import select
import sys
import threading

import pytest
import torch
from huggingface_hub import constants
from safetensors.torch import save
from tests.waiting import wait_until

from nextscale.model import download_progress
from nextscale.model.download_progress import report_downloads_to
from nextscale.model.hub import UnavailableError, commit_of, find_replacement_commit, local_file, local_folder

WEIGHTS = save({"weight": torch.ones(64)})
FILES = {"config.json": b"{}", "model.safetensors": WEIGHTS}


@pytest.mark.parametrize("refuses", [("tree",), ("resolve",), ("tree", "resolve")])
@pytest.mark.parametrize("name", ["we/model", "we/model@main"])
def test_a_name_means_the_commit_that_a_mirror_serves(hub, name, refuses):
    served = hub.push("we/model", FILES)
    unserved = hub.name_unserved_commit("we/model", refuses)
    assert commit_of(name) == local_folder(name).name == served
    assert find_replacement_commit(name, unserved) == served
    with pytest.raises(UnavailableError, match=f"is pinned to commit {unserved}, which is not cached"):
        local_folder(f"{name}@@{unserved}")


def test_a_commit_that_is_served_is_not_replaced_when_its_branch_moves(hub):
    first, second = hub.push("we/model", FILES), hub.push("we/model", FILES)
    assert commit_of("we/model") == second
    assert find_replacement_commit("we/model", first) is None


def test_a_commit_is_not_replaced_offline(hub, monkeypatch):
    first = hub.push("we/model", FILES)
    hub.push("we/model", FILES)
    local_folder("we/model")
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    assert find_replacement_commit("we/model", first) is None


def test_offline_the_files_from_a_mirror_are_found_even_without_weights(hub, monkeypatch):
    served = hub.push("we/text", {"tokenizer.json": b"{}"})
    hub.name_unserved_commit("we/text")
    local_folder("we/text", weights=False)
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    assert local_folder("we/text", weights=False).name == served


def download_until(hub, condition):
    """Download weights, which the hub holds back until the condition is true."""
    hub.push("we/model", FILES)
    met = threading.Event()

    def hold_back(_):
        wait_until(condition, "the progress of a stalled download")
        met.set()

    hub.before_download = hold_back
    local_file("we/model/model.safetensors")
    assert met.is_set()


def test_a_callback_gets_the_progress_in_place_of_any_output(hub, capfd, monkeypatch):
    monkeypatch.setattr(download_progress, "_LINE_SECONDS", 0)
    reports = []
    with report_downloads_to(lambda *report: reports.append(report)):
        download_until(hub, lambda: reports)
        assert reports[0][:2] == ("we/model", 0)
        assert reports[-1] == ("we/model", len(WEIGHTS), len(WEIGHTS))
        reports.clear()
        local_file("we/model/model.safetensors")
    assert not reports
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("is_terminal", [True, False])
def test_without_a_callback_a_stalled_download_is_shown_while_it_runs(hub, monkeypatch, is_terminal):
    monkeypatch.setattr(download_progress, "_LINE_SECONDS", 0.1)
    reader, writer = pty.openpty() if is_terminal else os.pipe()
    shown = bytearray()

    def has_shown(text, times):
        if select.select([reader], [], [], 0)[0]:
            shown.extend(os.read(reader, 65536))
        return shown.count(text) >= times

    with open(writer, "w", encoding="utf-8") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", stream)
        download_until(hub, lambda: has_shown(b"downloading we/model", 2))
        if is_terminal:
            wait_until(lambda: has_shown(b"100%|", 1), "the full bar")
    os.close(reader)
    assert (b"\r" in shown) == is_terminal
    assert max(map(len, shown.decode().splitlines())) < 80
