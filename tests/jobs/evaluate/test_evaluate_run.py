"""The evaluation job: every prompt has its samples, and the scores are what the pixels say."""

from __future__ import annotations

import io
import shutil
from collections import Counter
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pyarrow as pa
import pytest
import torch
from PIL import Image
from tests.jobs.generate.batches import generated_batches, max_difference
from tests.jobs.support import LEVEL, NARROW_MODEL, publish_tokenizer, publish_transformer
from tests.model.pretend_gpu import pretend_gpu

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.evaluate.run import figures, run, score
from nextscale.jobs.evaluate.settings import EvaluateSettings, Evaluation
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.prompts import chance_level, fixed_prompts
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.world import sample_scene

pytestmark = pytest.mark.integration

Models = tuple[str, str]


@pytest.fixture(scope="module")
def models(tmp_path_factory: pytest.TempPathFactory) -> Models:
    torch.manual_seed(0)
    folder = tmp_path_factory.mktemp("models")
    transformer = publish_transformer(folder / "transformer", model=NARROW_MODEL)
    return transformer, publish_tokenizer(folder / "tokenizer")


def evaluate(
    models: Models,
    output: Path,
    prompts: Literal["scenes"] | list[str],
    samples: int = 2,
    seed: int = 0,
    keep_every: int | None = None,
    precision: str = "auto",
    **more: Any,
) -> Manifest:
    evaluation = Evaluation(stages=["pretrain"], prompts=prompts, samples_per_prompt=samples, **more)
    spec: JobSpec[Any] = JobSpec[EvaluateSettings](
        asset="evaluation/pretrain/fixed_prompts",
        fingerprint="f",
        seed=seed,
        inputs={"training/pretrain": [models[0]], "tokenizer/decoder": [models[1]]},
        output=str(output),
        inference=Inference(precision=precision),
        settings=EvaluateSettings(
            evaluation=evaluation, level=LEVEL, model=NARROW_MODEL, keep_every=keep_every
        ),
    )
    return run(spec, SilentReporter())


def test_scenes_prompts_are_sampled_scored_and_shown(models: Models, tmp_path: Path) -> None:
    manifest = evaluate(models, tmp_path, "scenes", samples=1)
    prompts = fixed_prompts()
    assert manifest.counts == Counts(total=len(prompts), kept=len(prompts))
    rows = read_table(str(tmp_path / "data/scores.parquet")).to_pylist()
    assert [row["prompt"] for row in rows] == [prompt.text for prompt in prompts]
    for row, prompt in zip(rows, prompts, strict=True):
        picture = Image.open(tmp_path / row["path"])
        again = score(picture, prompt.truth)
        assert {name: row[name] for name in again} == again
    levels = {tag: chance_level(tag) for tag in manifest.metadata["accuracy"]}
    assert manifest.metadata["chance"] == pytest.approx(levels)
    assert sum(manifest.metadata["samples"].values()) == len(prompts)
    names = {path.stem for path in (tmp_path / "pictures").glob("*")}
    assert {"accuracy", "samples-counting", "samples-position"} <= names


def test_true_pictures_pass_and_those_of_another_prompt_do_not() -> None:
    cases = [(sample_scene(0, n), Truth.model_validate_json(make_sample(0, n, 64).truth)) for n in range(20)]
    right = [score(draw(scene, 64), truth) for scene, truth in cases]
    wrong = [
        score(draw(scene, 64), truth)
        for (scene, _), (_, truth) in zip(cases, [*cases[1:], cases[0]], strict=True)
    ]
    prompted = [[row | {"prompt": n} for n, row in enumerate(rows)] for rows in (right, wrong)]
    assert set(figures(prompted[0])["accuracy"].values()) == {1.0}
    assert figures(prompted[1])["overall_accuracy"] < 0.2


def test_an_empty_list_of_prompts_samples_nothing(models: Models, tmp_path: Path) -> None:
    assert evaluate(models, tmp_path, []).counts == Counts()
    assert read_table(str(tmp_path / "data/scores.parquet")).num_rows == 0


def test_own_prompts_are_sampled_but_not_scored(models: Models, tmp_path: Path) -> None:
    manifest = evaluate(models, tmp_path, ["a cat", "../../ürgh?", "a cat"])
    assert manifest.counts == Counts(total=6, kept=6)
    assert "accuracy" not in manifest.metadata
    rows = read_table(str(tmp_path / "data/scores.parquet")).to_pylist()
    assert {(row["tag"], row["passed"]) for row in rows} == {(None, None)}
    assert {Path(row["path"]).parent.name for row in rows} == {"000-a-cat", "001-rgh", "002-a-cat"}
    assert {path.stem for path in (tmp_path / "pictures").iterdir()} == {"samples", "scales"}
    picture = Image.open(io.BytesIO((tmp_path / rows[0]["path"]).read_bytes()))
    assert picture.size == (64, 64)


def test_a_recipe_can_stop_before_the_last_scales(models: Models, tmp_path: Path) -> None:
    def first_image(skipped: int) -> bytes:
        output = tmp_path / str(skipped)
        evaluate(models, output, ["a star"], samples=1, sampling={"skipped_scales": skipped})
        return Image.open(next(output.glob("data/**/0.png"))).tobytes()

    assert first_image(1) != first_image(0)
    with pytest.raises(UserError, match=r"skipped_scales is 9, but at most \d can be skipped"):
        first_image(9)


def test_kept_checkpoints_are_sampled_with_the_same_prompts_and_seeds(models: Models, tmp_path: Path) -> None:
    training = str(shutil.copytree(models[0], tmp_path / "training"))
    weights = load_transformer(training).state_dict()
    with Checkpoints(training, ALONE, str, lambda step: step % 2 == 0) as saving:
        for step in range(1, 6):
            changed = {name: weight if step == 4 else weight + 1 for name, weight in weights.items()}
            saving.save(step, changed.items(), pa.table({"step": [*range(1, step + 1)]}))
    manifest = evaluate((training, models[1]), tmp_path / "out", ["a cat", "a dog"], 1, keep_every=2)
    rows = read_table(str(tmp_path / "out/data/scores.parquet")).to_pylist()
    assert Counter(row["step"] for row in rows) == {2: 2, 4: 2, None: 2}
    assert manifest.counts == Counts(total=6, kept=6)
    drawn = {(row["step"], row["prompt"]): (tmp_path / "out" / row["path"]).read_bytes() for row in rows}
    for prompt in ("a cat", "a dog"):
        assert drawn[4, prompt] == drawn[None, prompt] != drawn[2, prompt]
    assert (tmp_path / "out/pictures/over-training.png").exists()


def test_a_killed_run_ends_with_the_same_bytes_and_another_seed_does_not(
    models: Models, tmp_path: Path
) -> None:
    prompts = ["a cat", "a dog"]
    whole = evaluate(models, tmp_path / "a", prompts)
    (tmp_path / "a/manifest.parquet").unlink()
    (tmp_path / "a/units/001-a-dog.json").unlink()
    (tmp_path / "a/data/001-a-dog/1.png").unlink()
    assert evaluate(models, tmp_path / "a", prompts).hash == whole.hash
    assert evaluate(models, tmp_path / "b", prompts, seed=1).hash != whole.hash


def test_prompts_that_share_a_batch_get_the_images_that_they_get_alone(
    models: Models, tmp_path: Path
) -> None:
    def read_images(folder: str, prompts: list[str]) -> list[np.ndarray]:
        evaluate(models, tmp_path / folder, prompts)
        paths = read_table(str(tmp_path / folder / "data/scores.parquet"))["path"].to_pylist()
        return [np.asarray(Image.open(tmp_path / folder / path), int) for path in paths]

    prompts = ["a cat", "a dog on a long and winding road"]
    together = read_images("together", prompts)
    alone = [image for prompt in prompts for image in read_images(prompt, [prompt])]
    differences = [[np.abs(one - other).max() <= 1 for other in alone] for one in together]
    assert np.array_equal(differences, np.eye(4))


def test_a_gpu_generates_all_prompts_at_once_with_the_images_of_a_cpu(models: Models, tmp_path: Path) -> None:
    prompts = ["a cat", "two red dogs", "a star"]
    with generated_batches() as on_cpu:
        evaluate(models, tmp_path / "cpu", prompts, samples=24)
    with pretend_gpu(), generated_batches() as on_gpu:
        evaluate(models, tmp_path / "gpu", prompts, samples=24, precision="fp32")
    # The last batch is for the sheet of scales.
    assert (on_cpu, on_gpu) == ([48, 24, 3], [72, 3])
    assert max_difference(tmp_path / "cpu/data", tmp_path / "gpu/data") <= 1
