"""A model keeps its data, and `continue` goes on from its weights, while the source's files change."""

import io
import re
import shutil
from collections import Counter
from contextlib import redirect_stderr
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from PIL import Image
from safetensors.torch import load_file
from tests.pipelines.pages.test_pages import addresses, visit

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.train.held_out.by_document import read_document_losses
from nextscale.jobs.train.loader import PackOrder
from nextscale.pipelines.cli.continue_training import continue_training
from nextscale.pipelines.cli.forget import forget
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.lineage import trace_lineage
from nextscale.pipelines.workspace.models.comparison import compare
from nextscale.pipelines.workspace.models.model_data import find_model_data
from nextscale.pipelines.workspace.models.resolve import find_stored, stored_models

STAGE = {"workers": 1, "packs_per_step": 2, "warmup_steps": 1}
PACKING = {"held_out": 0.3, "min_held_out": 6, "max_tokens": 300, "min_balance": 0}


def write_photos(folder, numbers):
    for number in numbers:
        (folder / f"{number}.png").write_bytes(make_sample(0, number, 64).png)
        (folder / f"{number}.txt").write_text(f"scene {number} at noon")


def go_on(home, steps, **options):
    with redirect_stderr(io.StringIO()) as said:
        continue_training(steps, home=str(home), **options)
    return said.getvalue()


def read_gallery(visitor, model):
    """The caption and the reads on each tile of a model's gallery, by name. Every image must load."""
    page = visitor.read("/data/t2i/captioned", model=model)
    for url in addresses(page, "/member", "src"):
        Image.open(io.BytesIO(visitor.get(url).raise_for_status().content)).load()
    tiles = re.findall(r'(?s)title="(\w+\.png)">.*?"words" dir="auto">(.*?)<.*?"score">(read .*?)<', page)
    return {name: (text, reads) for name, text, reads in tiles}


@pytest.fixture(scope="module")
def story(ray_session, tmp_path_factory):
    """A LoRA on top of a first stage, which is continued after photos were added, removed and recaptioned."""
    root = tmp_path_factory.mktemp("story")
    home, photos = str(root / "home"), root / "photos"
    photos.mkdir()
    write_photos(photos, range(12))
    settings = {
        f"stages.finetune.{key}": one for key, one in (STAGE | {"steps": 1, "packing": PACKING}).items()
    }
    settings |= {"sources.t2i.uri": str(photos), "replay": None, "metrics": None, "evaluation.stages": []}
    settings |= {"tokenizer_evaluation.pictures": 2, "data_cards": False}
    settings["stages.lora"] = STAGE | {"steps": 4, "packing": PACKING, "lora": {"rank": 2}}
    nextscale.Project("finetune", home, settings).build("training/lora")
    old = find_stored(None, home, None).name
    with visit(home) as visitor:
        gallery = read_gallery(visitor, old)
    removed, edited, renamed, kept, *_ = gallery
    for suffix in (".png", ".txt"):
        (photos / removed).with_suffix(suffix).unlink()
        (photos / renamed).with_suffix(suffix).rename(photos / f"moved{suffix}")
    (photos / edited).with_suffix(".txt").write_text("a scene at night")
    write_photos(photos, range(12, 24))
    said = go_on(home, 3)
    new = find_stored(None, home, None).name
    return SimpleNamespace(
        home=home, old=old, new=new, said=said, gallery=gallery, removed=removed, edited=edited, kept=kept
    )


@pytest.fixture
def home(story, tmp_path):
    return str(shutil.copytree(story.home, tmp_path / "home", symlinks=True))


def test_continue_names_the_changes_and_trains_only_the_added_steps(story):
    for line in (
        "12 records added",
        f"1 record removed: {story.removed}",
        f"1 record changed: {story.edited}",
    ):
        assert line in story.said
    assert f"continuing from step 4 of {story.old}" in story.said
    first, old, new = stored_models(resume(story.home))
    losses = [measurements(one.place.folder)["loss"].to_pylist() for one in (old, new)]
    assert (len(losses[1]), losses[1][:4]) == (7, losses[0])
    assert [one.name for one in new.trainings()] == [first.name, new.name]
    before, after = (load_file(f"{one.place.folder}/model/model.safetensors") for one in (old, new))
    changed = [name for name in before if not torch.equal(before[name], after[name])]
    assert changed
    rows = {name: int((before[name] != after[name]).any(-1).sum()) for name in changed if "proj" not in name}
    # A stage of dialogues also trains the embeddings of its three chat markers.
    assert rows.keys() <= {"lm_head.weight", "model.embed_tokens.weight"}
    assert max(rows.values(), default=0) <= 3, "the frozen weights are those of the old first stage"


def test_lineage_counts_the_reads_on_both_sides_of_the_change(story):
    workspace, reads = resume(story.home), {}
    first, old, new = models = stored_models(workspace)
    for model in models:
        reader = PackReader([model.packs])
        order = PackOrder(len(reader), 2, 1, 0, resumed_steps=model.resumed_steps)
        slots = [slot for step in range(model.resumed_steps, model.length) for slot in order.slots(step, 0)]
        assert len({one.pack for one in slots}) == min(len(slots), len(reader)), "no pack is skipped"
        reads[model.name] = Counter(one.sample_id for slot in slots for one in reader[slot.pack])
        assert find_model_data(model).count_reads() == reads[model.name]
    for name in (story.kept, story.removed):
        document = trace_lineage(workspace, name).documents[0]
        (found,), id_ = (
            [one for one in document.checkpoints if one.folder == new.place.folder],
            document.fate.row["sample_id"],
        )
        assert (found.reads, found.inherited_reads) == (
            reads[new.name][id_],
            reads[old.name][id_] + reads[first.name][id_],
        )


def test_the_pages_show_an_earlier_model_with_its_own_data(story):
    with visit(story.home) as visitor:
        assert read_gallery(visitor, story.old) == story.gallery
        assert story.removed not in read_gallery(visitor, story.new)
        assert "steps 1 to 4</a>" in visitor.read("/data/t2i/captioned", model=story.new)
        for url in addresses(visitor.read("/data/t2i/captioned", model=story.old), "/record/")[:2]:
            assert "at noon" in visitor.read(url)
        page = visitor.read("/variants/data", first=story.old, second=story.new)
        assert re.findall(r"<h3>.*: (\d+)</h3>", page) == ["12", "1", "1"]


def test_models_are_compared_on_the_documents_that_both_held_out(story, home):
    models = [find_stored(name, home, None) for name in (story.old, story.new)]
    old, new = (read_document_losses(one.place.folder, one.length) for one in models)
    assert old.keys() < new.keys(), "the documents that `min_held_out` added stay held out"
    metrics = {one.name: one for one in compare(resume(home), [story.old, story.new]).metrics}
    for name in ("held-out loss", "held-out image loss"):
        whole, shared = metrics[name], metrics[f"{name} on {len(old)} shared documents"]
        assert whole.difference_cell(story.new) == "not comparable"
        assert shared.samples[story.old].mean == pytest.approx(whole.samples[story.old].mean, rel=1e-5)
        assert shared.samples[story.new].mean != pytest.approx(whole.samples[story.new].mean, rel=1e-5)
    with visit(home) as visitor:
        assert "hold out different documents" in visitor.read("/variants", model=[story.old, story.new])
    shutil.rmtree(f"{models[0].place.folder}/held-out")  # Earlier releases did not write this folder.
    assert "has not recorded the loss of each" in compare(resume(home), [story.old, story.new]).notes[0]
    assert compare(resume(home), [models[0].trainings()[0].name, story.old]).notes == []


def test_a_takedown_hides_one_record_and_the_training_goes_on_without_it(story, home):
    forget([story.kept], yes=True, purge=True, home=home)
    with visit(home) as visitor:
        hidden = {story.kept: (story.kept, story.gallery[story.kept][1])}
        assert read_gallery(visitor, story.old) == story.gallery | hidden
        assert "hides the images and texts of 1 " in visitor.read("/data/t2i/captioned", model=story.old)
    said = go_on(home, 1, model=story.new, adopt=True)  # The web UI runs this form of the command.
    assert f"1 record removed: {story.kept}" in said
    assert [one.resumed_steps for one in find_stored(None, home, None).phases()] == [0, 4, 7]
    assert "identical so far" in go_on(home, 1)


def test_a_training_that_cannot_go_on_is_refused(story, home):
    for file in Path(find_stored(story.new, home, None).place.folder).glob("checkpoints/*/*.safetensors"):
        file.write_bytes(b"")
    with pytest.raises(UserError, match="its checkpoints are damaged"):
        go_on(home, 1)
    with pytest.raises(UserError, match="another `lora`"):
        nextscale.Project(None, home, {"stages.lora.lora.rank": 4}).build("training/lora")
