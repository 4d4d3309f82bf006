"""Weights in the format from before torch 1.6 are read as data, whatever the installed torch allows."""

from __future__ import annotations

import os
import random

import pytest
import torch

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.state_dicts import load_weights


def save_old(contents, path):
    torch.save(contents, path, _use_new_zipfile_serialization=False)
    return str(path)


def load(file):
    return load_weights(file, "", "weights", "Use another file")


def make_weights():
    weights = torch.nn.Sequential(torch.nn.Conv2d(2, 3, 3), torch.nn.BatchNorm2d(3)).state_dict()
    return weights | {"view": weights["0.weight"][1:].mT, "half": torch.rand(3).half()}


def test_an_old_file_gives_its_tensors_from_a_path_and_from_the_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    (cache := tmp_path / "hub/checkpoints").mkdir(parents=True)
    weights = make_weights()
    file = save_old(weights, cache / "net-0123.pth")
    torch.testing.assert_close(load(file), dict(weights), atol=0, rtol=0)
    torch.testing.assert_close(
        load_weights(None, "unused/net-0123.pth", "", ""), dict(weights), atol=0, rtol=0
    )


def test_a_download_is_checked_against_the_checksum_in_its_name(tmp_path, monkeypatch):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    save_old(make_weights(), source := tmp_path / "net-0123abcd.pth")
    with pytest.raises(UserError, match="invalid hash"):
        load_weights(None, source.as_uri(), "weights", "Use a file")


def test_an_old_file_runs_no_code(tmp_path):
    class Harmful:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "ran"),)

    with pytest.raises(UserError, match="mkdir, which is not a tensor"):
        load(save_old({"weight": Harmful()}, tmp_path / "net.pth"))
    assert not (tmp_path / "ran").exists()


def test_a_truncated_old_file_is_named(tmp_path):
    save_old(make_weights(), path := tmp_path / "net.pth")
    whole = path.read_bytes()
    for length in (*random.Random(0).sample(range(len(whole)), 50), len(whole) - 1):
        path.write_bytes(whole[:length])
        with pytest.raises(UserError, match="cannot be read as weights"):
            load(str(path))
