"""A new home computes in bf16 if its own CPU has instructions for it, and keeps that choice."""

import pytest
import torch
from tests.ports import find_free_port
from tests.pretend_gpu_machine import write_photos_inputs
from tests.ray_clusters import name_unreachable_cluster

import nextscale
from nextscale.assets.execution.cpu_check import check_cpu_precision
from nextscale.infra.hardware import precision
from nextscale.infra.notices import Notice
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.model.inference.device import choose_dtype
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

AMX, ZEN_4, SKYLAKE = "avx512f amx_bf16 avx512_bf16", "avx512f avx512_bf16", "avx512f avx512bw"
KEYS = ["inference.precision", "stages.pretrain.cpu_precision"]


@pytest.fixture
def use_cpu(tmp_path, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(precision, "CPU_INFO", tmp_path / "cpuinfo")
    for name in ("ONEDNN_MAX_CPU_ISA", "DNNL_MAX_CPU_ISA", "RAY_ADDRESS"):
        monkeypatch.delenv(name, raising=False)
    return lambda flags: precision.CPU_INFO.write_text(f"processor\t: 0\nflags\t\t: fpu {flags}\n")


def start(home, *overrides, recipe="photos", asked=None):
    workspace = draft_with_fit(str(home), recipe, overrides, asked)
    workspace.keep_recipe()
    return workspace


@pytest.mark.parametrize(
    ("flags", "limit", "expected"),
    [
        (AMX, "", True),
        (ZEN_4, "", True),
        (SKYLAKE, "", False),
        (SKYLAKE, "AVX512_CORE_AMX", False),
        (AMX, "AVX512_CORE_BF16", True),
        (AMX, "AVX512_CORE", False),
        (AMX, "avx2", False),
        (None, "", False),
    ],
)
def test_only_usable_native_instructions_count(use_cpu, monkeypatch, flags, limit, expected):
    if flags:
        use_cpu(flags)
    monkeypatch.setenv("ONEDNN_MAX_CPU_ISA", limit)
    assert precision.cpu_has_bf16() == expected


@pytest.mark.parametrize(("first", "second", "keys"), [(AMX, SKYLAKE, KEYS), (SKYLAKE, AMX, [])])
def test_a_home_keeps_the_choice_of_its_first_machine(use_cpu, tmp_path, first, second, keys):
    use_cpu(first)
    new = start(tmp_path / "home", "device=cpu")
    assert new.recipe.list_bf16_keys() == keys
    assert ("precision: bf16" in new.fit_note) == bool(keys)
    assert not check_cpu_precision(new.recipe)
    use_cpu(second)
    moved = start(tmp_path / "home", "device=cpu")
    assert moved.recipe == new.recipe
    assert "precision: bf16" not in moved.fit_note
    assert len(check_cpu_precision(moved.recipe)) == bool(keys)


def test_the_drivers_cpu_does_not_choose_for_a_cluster_or_a_gpu(use_cpu, tmp_path, monkeypatch):
    use_cpu(AMX)
    fitted = start(tmp_path / "laptop").recipe
    assert fitted.list_bf16_keys() == KEYS
    cluster = name_unreachable_cluster()
    later = start(tmp_path / "laptop", *cluster, recipe=None)
    others = [
        draft_with_fit(str(tmp_path / "jobs"), "photos", cluster, "128", has_gpu=False),
        start(tmp_path / "gpu", "device=cuda"),
        start(tmp_path / "off", asked="off"),
    ]
    monkeypatch.setenv("RAY_ADDRESS", f"127.0.0.1:{find_free_port()}")
    others.append(draft_with_fit(str(tmp_path / "address"), "photos", [], has_gpu=False))
    for workspace in (later, *others):
        assert not workspace.recipe.list_bf16_keys()
    assert "on any node" in check_cpu_precision(fitted)[0]


def test_generating_in_bf16_warns_only_without_the_instructions(use_cpu, recwarn):
    for flags, count in ((AMX, 0), (SKYLAKE, 1)):
        use_cpu(flags)
        assert choose_dtype("bfloat16", torch.device("cpu")) == torch.bfloat16
        assert sum(one.category is Notice for one in recwarn) == count


@pytest.mark.usefixtures("ray_session")
@pytest.mark.chaos
def test_a_home_in_bf16_moves_with_one_warning_and_gives_the_same_bytes(use_cpu, tmp_path, capfd):
    overrides = write_photos_inputs(tmp_path, 12, 64) | {
        "levels.photo.schedule": [1, 2, 4, 8],
        "tokenizer.sizes.codebook_size": 16,
        "tokenizer_evaluation.pictures": 2,
        "tokens.views.count": 2,
        "stages.pretrain.packing.max_tokens": 512,
        "stages.pretrain.packing.held_out": 0.25,
    }
    use_cpu(AMX)
    whole = nextscale.Project("photos", tmp_path / "whole", overrides).build()
    nextscale.Project("photos", tmp_path / "moved", overrides).build("tokenizer/joint")
    assert "no bf16 instructions" not in capfd.readouterr().err
    use_cpu(SKYLAKE)
    moved = nextscale.Project(home=tmp_path / "moved").build()
    assert capfd.readouterr().err.count("no bf16 instructions") == 1
    assert moved.recipe.list_bf16_keys() == KEYS

    def hash_outputs(result):
        return {one.asset: read_manifest(one.folder).hash for one in result.outputs}

    assert hash_outputs(moved) == hash_outputs(whole)
    plain = nextscale.Project(home=tmp_path / "moved", overrides=dict.fromkeys(KEYS, "fp32"))
    assert all(one.reused for one in plain.build().outputs)
    exact = nextscale.Project("photos", tmp_path / "exact", overrides).build("tokenizer/joint")
    assert hash_outputs(exact)["tokenizer/joint"] != hash_outputs(whole)["tokenizer/joint"]
