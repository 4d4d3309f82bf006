"""Follow docs/guide/large-run.md: plan its real sizes, and run it with a tiny model on two nodes."""

import json

import numpy as np
import pytest
import yaml
from PIL import Image, ImageOps
from tests.docs.tutorial import Reader, blocks_of, unprinted
from tests.jobs.made_videos import make_video
from tests.nextflow_inputs import STAGES, write_nextflow_inputs
from tests.ray_clusters import LOOPBACK, loopback_cluster

import nextscale
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.model.scales import nearest
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.recipe_changes import to_json

pytestmark = pytest.mark.chaos

SHAPES = ((288, 288), (384, 288), (288, 432))


@pytest.fixture
def page(tmp_path):
    """A terminal in a folder with the page's recipe, and the page's commands and output."""
    reader = Reader("large-run.md", tmp_path)
    blocks = dict(blocks_of(reader.text))
    (tmp_path / "big.yaml").write_text(blocks["yaml"])
    return reader, blocks["sh"].splitlines(), blocks["text"]


def test_the_plan_prints_what_the_page_shows_on_one_screen(page):
    reader, commands, shown = page
    output = reader.run("sh", f"{commands[0]}\n")
    assert unprinted(shown, output) is None
    assert len(output.splitlines()) <= 24


@pytest.mark.parametrize(("pixels", "gpus"), [(512, 8), (512, 16), (1024, 8), (1024, 16)])
def test_every_job_fits(page, pixels, gpus):
    reader, commands, _ = page
    command = commands[0].replace("--fit 512", f"--fit {pixels}").replace("--gpus 16", f"--gpus {gpus}")
    memory = json.loads(reader.run("sh", f"{command} --json 2>/dev/null\n"))["memory"]
    fits = {one["asset"]: one["fits"] for one in memory["assets"]}
    assert fits.keys() >= {f"training/{stage}" for stage in (*STAGES, "rl")}
    assert all(fits.values())


def write_data(folder):
    rng = np.random.default_rng(0)

    def texture(size):
        return Image.fromarray(rng.integers(256, size=(24, 24, 3), dtype=np.uint8)).resize(size)

    for name in ("photos", "edits/control", "edits/target", "videos"):
        (folder / name).mkdir(parents=True)
    for number in range(9):
        texture(SHAPES[number % 3]).save(folder / f"photos/{number}.png")
        (folder / f"photos/{number}.txt").write_text(f"a pattern of number {number}")
    for number in range(3):
        (before := texture(SHAPES[1])).save(folder / f"edits/control/{number}.png")
        ImageOps.grayscale(before).convert("RGB").save(folder / f"edits/target/{number}.png")
        (folder / f"edits/target/{number}.txt").write_text("Make it black and white.")
    background, square, frames = texture(SHAPES[1]), texture((96, 96)), []
    for number in range(30):
        (frame := background.copy()).paste(square, (9 * number, 96))
        frames.append(np.asarray(frame))
    (folder / "videos/0.mp4").write_bytes(make_video(frames, fps=10))


def shrink_recipe(folder):
    """Keep the stages that sixteen H100s get, with tiny networks, two workers and one step."""
    chosen = draft_with_fit(
        str(folder / "unused"), str(folder / "big.yaml"), asked="512", has_gpu=True, gpus=16
    ).recipe
    (folder / "networks").mkdir()
    tiny = write_nextflow_inputs(folder / "networks")
    kept = ("model.", "tokenizer.", "replay.", "vlm", "tokens.min", "tokens.self", "curation.t2i.embedding")
    settings = {key: one for key, one in tiny.items() if key.startswith(kept)}
    settings |= {"curation.t2i.main_subject": None, "curation.video.flow": {"kind": "dis"}}
    settings |= {"reinforcement": None, "family_evaluation": None, "metrics": None, "evaluation.stages": []}
    # A third frame would take 4 GB for the attention mask of a CPU.
    settings |= {"curation.video.max_frames": 2, "tokenizer_evaluation.pictures": 2}
    for name, stage in chosen.stages.items():
        own = {"steps": 1, "workers": 2, "packs_per_step": 2, "zero_stage": 2, "gradient_checkpointing": True}
        own["packing"] = to_json(stage.packing) | {"min_held_out": 1, "max_packs": 4}
        settings[f"stages.{name}"] = to_json(stage) | own
    values = yaml.safe_load((folder / "big.yaml").read_text())
    for key, value in settings.items():
        *sections, last = key.split(".")
        target = values
        for section in sections:
            target = target.setdefault(section, {})
        target[last] = value
    (folder / "big.yaml").write_text(yaml.safe_dump(values, sort_keys=False))


def test_the_commands_train_the_chosen_stages_on_two_nodes(page, forked_python):
    reader, commands, _ = page
    write_data(reader.folder / "data")
    shrink_recipe(reader.folder)
    home = reader.folder / "home"
    _, environment, trial, *rest = commands
    with loopback_cluster(forked_python, cpus=1) as cluster:
        cluster.add_node(cpus=2)
        reader.environment |= LOOPBACK
        environment = environment.replace("head:6379", cluster.address).replace("/shared/home", str(home))
        reader.run("sh", f"{environment}\n{trial.replace('200', '6')} --select training/alignment\n")
        assert not (home / "recipes/current.yaml").exists()
        reader.run("sh", "\n".join([environment, *rest, ""]))
    (scored,) = nextscale.Project(home=home / "trial").folders("t2i/scored")
    assert read_manifest(scored).counts.total == 6
    project = nextscale.Project(home=home)
    assert read_manifest(project.folders("packs/sft")[0]).metadata["mixture"].keys() >= {
        "t2i",
        "edit",
        "text",
    }
    trained = nextscale.load(reader.folder / "my-model").trained
    schedules = trained.levels[trained.level].schedules()
    assert (len(schedules), nearest(schedules, 1, 1).width) == (41, 512)
