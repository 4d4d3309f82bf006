"""Documents of example pairs and a query, and their evaluation with a control."""

import io
from dataclasses import replace
from hashlib import sha256

import numpy as np
import pytest
import torch
from PIL import Image
from support import LEVEL, NARROW_MODEL, commit, iter_documents, publish_tokenizer, publish_transformer
from tests.jobs.generate.batches import generated_batches, max_difference
from tests.model.pretend_gpu import pretend_gpu
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.checks import Published
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.documents import drawing_document
from nextscale.jobs.curate.edit import in_context
from nextscale.jobs.evaluate import in_context as evaluation
from nextscale.jobs.evaluate.settings import InContextSettings
from nextscale.model.inference.settings import Sampling
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

pytestmark = pytest.mark.usefixtures("ray_session")

SHIFTS = {"Brighten it.": ("lighting", 60), "Darken it.": ("lighting", -60), "Fade it.": ("style", 25)}
"""The task of each instruction, and what it adds to a gray image."""


def edit(number, instruction, *grays, task="other"):
    images = []
    for gray in grays:
        Image.new("RGB", (64, 64), (gray,) * 3).save(buffer := io.BytesIO(), "PNG")
        images.append(buffer.getvalue())
    about = [
        {"format": "png", "width": 64, "height": 64, "sha256": sha256(one).hexdigest()} for one in images
    ]
    return drawing_document(number, "edit", about, images, instruction, {"source": f"{number}", "task": task})


@pytest.fixture(scope="module")
def mixed(tmp_path_factory):
    """Four edits of each instruction, over two tars; and five that give no document."""
    edits = [
        edit(number, text if number % 2 else text.upper(), 100 + number, 100 + number + shift, task=task)
        for number, (text, (task, shift)) in enumerate(4 * [*SHIFTS.items()])
    ]
    edits += [edit(20 + n, "Fix my photo.", 1, 2 + n) for n in range(4)]  # several results of one request
    edits.append(edit(30, "Fade it.", 7, 8, 9, task="style"))
    folder = tmp_path_factory.mktemp("mixed")
    halves = enumerate((edits[:6], edits[6:]))
    files = [Output(str(folder)).publish(f"data/{n}.tar", tar_bytes(half), len(half)) for n, half in halves]
    return commit(folder, "edit/mixed", files, len(edits))


def recipe_with(*overrides):
    return read_recipe(ALL_FAMILIES, ["curation.edit.in_context={}", *overrides])


def compose(mixed, folder, *overrides):
    recipe = recipe_with(*(f"curation.edit.in_context.{one}" for one in overrides))
    asset = next(one for one in job_assets(recipe) if one.key == "in_context/composed")
    given = {"inputs": {"edit/mixed": [mixed]}, "settings": asset.settings(recipe, None)}
    spec = JobSpec(
        asset=asset.key, fingerprint="f", output=str(folder), resources=Resources(workers=1), **given
    )
    return asset, Published(
        str(folder), in_context.run(spec, SilentReporter()), **given, records_from=asset.inputs
    )


@pytest.fixture(scope="module")
def composed(mixed, tmp_path_factory):
    return compose(mixed, tmp_path_factory.mktemp("composed"))


def gray(image):
    return image.getpixel((0, 0))[0]


def test_examples_show_the_edit_of_the_query_and_only_its_result_is_learnt(mixed, composed):
    asset, output = composed
    assert (output.manifest.counts.kept, output.manifest.counts.rejected) == (
        12,
        {"few_examples": 4, "several_inputs": 1},
    )
    edits = {document.sample_id: document for document, _ in iter_documents(mixed)}
    parents = {row["sample_id"]: row["parents"] for row in read_catalogue(output.folder).to_pylist()}
    for document, media in iter_documents(output.folder):
        *shown, prompt, result = in_context.parts_of(document, media)
        grays = [gray(image) for image in (*shown, result)]
        shift = SHIFTS[document.metadata["instruction"].capitalize()][1]
        assert (np.subtract(grays[1::2], grays[::2]).tolist(), len(set(grays))) == ([shift] * 3, 6)
        assert prompt.startswith("Infer the transformation")
        made_from = [edits[int(one, 16)] for one in parents[document.sample_id]]
        assert document.origins == tuple(origin for one in made_from for origin in one.origins)
    assert [check.name for check in asset.checks if not check.run(output).passed] == []
    other = replace(output, settings=output.settings.model_copy(update={"examples": 1}))
    assert [check.name for check in asset.checks if not check.run(other).passed] == ["learns_the_result"]


@pytest.mark.chaos
def test_by_task_every_pair_keeps_its_instruction_and_a_resumed_run_is_the_same(mixed, tmp_path):
    settings = ("match=task", "examples=3", "share=0.7")
    _, output = compose(mixed, tmp_path, *settings)
    assert output.manifest.counts.rejected.keys() == {"few_examples", "several_inputs", "not_chosen"}
    for document, media in iter_documents(output.folder):
        texts = in_context.parts_of(document, media)[1::3]
        assert [SHIFTS[text.capitalize()][0] for text in texts] == [document.metadata["task"]] * 4
    for path in ("manifest.parquet", "units/000000.json", "units/index-1.json"):
        (tmp_path / path).unlink()
    assert compose(mixed, tmp_path, *settings)[1].manifest.hash == output.manifest.hash


def evaluate(composed, folder, monkeypatch, reads_examples, held_out=0.5):
    """With a model that repeats the shift of the first example, or one that ignores it."""

    def complete(request):
        *examples, query = [part for part in request if not isinstance(part, str)]
        shift = gray(examples[1]) - gray(examples[0]) if examples and reads_examples else 0
        return [query.point(lambda value: value + shift)]

    kind, schedules = evaluation.Generator, LEVEL.schedules()
    monkeypatch.setattr(kind, "load", lambda *_, **__: kind(None, None, None, schedules, schedules[0], ""))
    monkeypatch.setattr(kind, "read", lambda _self, turns, _mode: turns[0])
    monkeypatch.setattr(kind, "request", lambda _self, context, *_: context)
    monkeypatch.setattr(kind, "choose_batch", lambda *_: None)
    monkeypatch.setattr(kind, "complete_each", lambda _self, requests, _: map(complete, requests))
    return run_evaluation(composed, folder, held_out)


def run_evaluation(composed, folder, held_out, transformer="", tokenizer=""):
    model = Model(preset="tiny")
    spec = JobSpec(
        asset="evaluation/sft/in_context",
        fingerprint="f",
        output=str(folder),
        inputs={
            "in_context/composed": [composed[1].folder],
            "training/sft": [transformer],
            "tokenizer/decoder": [tokenizer],
        },
        settings=InContextSettings(
            queries=99, held_out=held_out, sampling=Sampling(), level=LEVEL, model=model
        ),
    )
    return evaluation.run(spec, SilentReporter()).metadata


def test_the_control_tells_a_model_that_reads_examples_from_one_that_does_not(
    composed, tmp_path, monkeypatch
):
    reads, ignores = (evaluate(composed, tmp_path / str(one), monkeypatch, one) for one in (True, False))
    assert 0 < reads["queries"] < 12, "only those that are held out"
    assert (reads["nearer"], ignores["nearer"]) == (1, 0.5)
    assert reads["error"]["own examples"] == 0 < reads["error"]["other examples"]
    assert len(set(ignores["error"].values())) == 1
    assert evaluate(composed, tmp_path / "none", monkeypatch, True, held_out=0)["queries"] == 0


def test_a_gpu_answers_all_queries_and_conditions_in_one_batch(composed, tmp_path):
    torch.manual_seed(0)
    models = (
        publish_transformer(tmp_path / "model", model=NARROW_MODEL),
        publish_tokenizer(tmp_path / "codes"),
    )
    with generated_batches() as on_cpu:
        queries = run_evaluation(composed, tmp_path / "cpu", 0.3, *models)["queries"]
    with pretend_gpu(capability=(6, 1)), generated_batches() as on_gpu:  # This card computes in fp32.
        run_evaluation(composed, tmp_path / "gpu", 0.3, *models)
    assert queries > 1
    assert (on_cpu, on_gpu) == ([1] * 3 * queries, [3 * queries])
    assert max_difference(tmp_path / "cpu/data", tmp_path / "gpu/data") <= 1


def test_the_recipe_gets_tokens_and_an_evaluation_only_if_it_asks():
    def keys(*overrides):
        return {one.key for one in job_assets(recipe_with(*overrides)) if "in_context" in one.key}

    assert keys("curation.edit.in_context=null") == set()
    assert keys("curation.edit.in_context.queries=0") == {"in_context/composed"}
    assert {"tokens/in_context", "evaluation/sft/in_context"} <= keys("stages.sft.mixture.in_context=1")
    assets = job_assets(recipe_with("stages.sft.mixture.in_context=1"))
    readers = [one.key for one in assets if one.group == "packing" and "in_context/composed" in one.inputs]
    assert readers == ["packs/sft"], "to leave out what shows a forgotten edit"
    with pytest.raises(UserError, match="mixes in_context, but"):
        keys("stages.sft.mixture.in_context=1", "curation.edit.in_context=null")
    with pytest.raises(UserError, match="in_context needs edits"):
        read_recipe(str(SHIPPED / "one-gpu.yaml"), ["curation.edit.in_context={}"])
