"""The Auto classes of transformers load an export, which generates, and trains alone or with PEFT."""

import json
import re
import shutil

import pytest
import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModel, AutoProcessor

import nextscale
from nextscale.infra.families import FAMILY_SPECS
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE
from nextscale.model.diffusion.settings import Denoising, Refinement
from nextscale.model.exports.shipped_models import shipped_models
from nextscale.model.inference.cautions import NOT_DESCRIBING, NOT_EDITING
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import FrameLevel
from nextscale.pipelines.cli.export import export

PROMPT = "a red circle"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """`builtin` as an earlier release has exported it, exported again."""
    root = tmp_path_factory.mktemp("auto")
    export(root / "new", model=str(shutil.copytree(shipped_models()["builtin"], root / "old")))
    return root / "new"


@pytest.fixture(scope="module")
def circle():
    return nextscale.load("builtin").generate(PROMPT, seed=3)[0]


def test_the_model_generates_edits_and_describes_as_nextscale_load_does(folder, circle):
    model, own = AutoModel.from_pretrained(folder, device_map="cpu"), nextscale.load("builtin")
    assert model.generate(PROMPT, seed=3) == [circle] != model.generate(PROMPT, seed=4)
    assert model.edit(circle, "make it blue") == own.edit(circle, "make it blue")
    assert model.describe(circle, max_text=8) == own.describe(circle, max_text=8)
    assert AutoModel.from_pretrained(folder, dtype=torch.float16).dtype == torch.float16


def test_an_export_loads_by_its_name_on_the_hub(folder, circle, hub):
    hub.push("team/shapes", folder)
    model = AutoModel.from_pretrained("team/shapes", dtype=torch.float32, device_map="auto")
    assert model.generate(PROMPT, seed=3)[0].tobytes() == circle.tobytes()
    assert model(**AutoProcessor.from_pretrained("team/shapes")(text=[PROMPT], answers=[circle])).loss > 0


def test_the_loss_is_low_for_the_right_prompt_only(folder, circle):
    model, processor = AutoModel.from_pretrained(folder), AutoProcessor.from_pretrained(folder)
    right, wrong = (model(**processor([text], [circle])).loss for text in (PROMPT, "a large green star"))
    assert right < wrong
    mixed = processor([PROMPT, "make it blue", ""], [circle, circle, PROMPT], [[], circle, [circle]])
    assert model(**mixed).loss.isfinite()


@pytest.mark.parametrize("uses_peft", [False, True])
def test_training_lowers_the_loss_and_the_saved_model_keeps_it(folder, circle, tmp_path, uses_peft):
    torch.manual_seed(0)
    model, batch = (
        AutoModel.from_pretrained(folder),
        AutoProcessor.from_pretrained(folder)(["a star"], [circle]),
    )
    if uses_peft:
        model = get_peft_model(model, LoraConfig(r=4, target_modules=["q_proj", "v_proj", "up_proj"]))
    optimizer, losses = torch.optim.AdamW([p for p in model.parameters() if p.requires_grad], 1e-3), []
    for _ in range(4):
        optimizer.zero_grad()
        losses.append(model(**batch).loss)
        losses[-1].backward()
        optimizer.step()
    assert (last := model(**batch).loss.item()) < losses[0]
    if uses_peft:
        assert model.generate(PROMPT)[0].size == circle.size
        with pytest.raises(nextscale.UserError, match="merge_and_unload"):
            model.get_base_model().save_pretrained(tmp_path)
        model = model.merge_and_unload()
    model.save_pretrained(tmp_path)
    assert AutoModel.from_pretrained(tmp_path)(**batch).loss.item() == pytest.approx(last, rel=1e-4)


def test_no_code_of_the_folder_runs(folder, tmp_path):
    copy = shutil.copytree(folder, tmp_path / "model")
    (copy / "own.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w')\nclass Own: ...")
    config = json.loads((copy / "config.json").read_text()) | {"auto_map": {"AutoModel": "own.Own"}}
    (copy / "config.json").write_text(json.dumps(config))
    assert type(AutoModel.from_pretrained(copy)).__name__ == "NextScaleModel"
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("file", "content", "message"),
    [
        ("generate.json", None, "no generate.json.*Export or copy"),
        ("generate.json", '{"format": 99}', "newer release.*Upgrade"),
        ("transformer/model.safetensors", None, "model.safetensors.*Export or download"),
        ("decoder/config.json", None, "config.json.*Export or download"),
    ],
)
def test_an_unusable_folder_is_refused_with_its_file_and_the_remedy(folder, tmp_path, file, content, message):
    copy = shutil.copytree(folder, tmp_path / "model")
    (copy / file).write_text(content) if content else (copy / file).unlink()
    with pytest.raises(nextscale.UserError, match=re.compile(message, re.S)):
        AutoModel.from_pretrained(copy)


@pytest.mark.parametrize("options", [{"device_map": {"a": "cpu", "b": "meta"}}, {"load_in_8bit": True}])
def test_an_option_that_would_be_ignored_is_refused(folder, options):
    with pytest.raises(nextscale.UserError, match=next(iter(options))):
        AutoModel.from_pretrained(folder, **options)


def test_the_model_layer_agrees_with_the_families_and_with_the_baseline():
    assert {one.name for one in FAMILY_SPECS if one.target != "answer"} >= NOT_DESCRIBING
    assert {one.name for one in FAMILY_SPECS if not one.generates_images or one.images == 1} >= NOT_EDITING
    # An export is read with the code's defaults. If one of them changes, its reader needs the earlier value.
    assert not any(map(AT_BASELINE.list_values, (Sampling, FrameLevel, Denoising, Refinement)))
