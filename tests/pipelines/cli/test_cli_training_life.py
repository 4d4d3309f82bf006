"""The second training of a home and all after it: continue, choose a checkpoint, compare, trace and clean."""

import json
import re
import shlex
import shutil
from pathlib import Path

import dagster as dg
import pytest
import torch
from PIL import Image, ImageDraw
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tests.pipelines.pages.test_pages import addresses, visit

import nextscale
from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.progress import shown_progress
from nextscale.jobs.common.training.reporting.run_files import (
    measurements,
    name_of,
    sampled_steps,
    samples_at,
)
from nextscale.jobs.train import sample_schedule
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.project import project_from_environment
from nextscale.pipelines.workspace.cleanup import removal
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

pytestmark = pytest.mark.usefixtures("ray_session")

S = "stages.finetune."
SMALL = [
    "metrics=null",
    "replay.share=0",
    "tokenizer_evaluation.pictures=2",
    "evaluation.samples_per_prompt=1",
    "evaluation.prompts=[a red ring]",
]
SMALL += [
    S + one for one in ("steps=6", "workers=1", "packs_per_step=1", "warmup_steps=2", "checkpoint_every=3")
]
SMALL += [S + "packing.max_tokens=300"]
NO_PREVIEWS = "--set=evaluation.stages=[]"
COLOURS = ("red", "blue", "green", "orange", "purple", "pink", "cyan", "yellow")


def ring(number, size=(64, 64)):
    image = Image.new("RGB", size, ("white", "black", "gray")[number % 3])
    box = [4 + 2 * number, 6 + number, 42 + 2 * number, 44 + number]
    ImageDraw.Draw(image).ellipse(box, outline=COLOURS[number], width=7)
    return image


def train(home, *settings, recipe=None, select="training/finetune"):
    made = nextscale.Project(recipe, home, list(settings)).build(select)
    return next(one.folder for one in made.outputs if one.asset == "training/finetune")


@pytest.fixture(scope="module")
def trained(ray_session, tmp_path_factory):
    """A home with two trainings, at different rates and on different packs; and their names."""
    root = tmp_path_factory.mktemp("life")
    (root / "rings").mkdir()
    for number, colour in enumerate(COLOURS):
        ring(number).save(root / f"rings/{number}.png")
        (root / f"rings/{number}.txt").write_text(f"a {colour} ring")
    own = [f"sources.t2i.uri={root}/rings", S + "packing.held_out=0.3", "card.credits=[Rings by Example]"]
    first = train(root / "home", *SMALL, *own, recipe="finetune")
    nextscale.Project(None, root / "home", ["tokens.self_correction.top_k=4"]).build("packs/finetune")
    second = train(root / "home", S + "learning_rate=5e-4", "tokens.self_correction.top_k=3")
    return root / "home", name_of(first), name_of(second)


@pytest.fixture
def home(trained, tmp_path):
    return shutil.copytree(trained[0], tmp_path / "home", symlinks=True)


def folder(home, name):
    return str(next((home / "checkpoints").glob(f"{name}*")))


def last_model(done):
    assert done.returncode == 0, done.stderr
    return re.findall(r"(?m)^model: (\S+)", done.stdout)[-1]


def board(run):
    return EventAccumulator(f"{run}/tensorboard", {"scalars": 0, "images": 0}).Reload()


def test_continuing_an_earlier_model_equals_one_run_with_that_schedule(trained, home, in_process, tmp_path):
    done = in_process("continue", "--model", trained[1], "--steps", "3")
    longer = folder(home, last_model(done))
    assert "continuing from step 6" in done.stderr
    assert "starting over" not in done.stderr
    assert [one.step for one in board(longer).Scalars("loss")] == [*range(1, 10)]
    assert [one.step for one in board(longer).Images("samples/a red ring")] == sampled_steps(longer) == [9]
    whole = train(tmp_path / "new", "evaluation.stages=[]", recipe=home / "recipes/current.yaml")
    assert (
        Path(whole, "model/model.safetensors").read_bytes()
        == Path(longer, "model/model.safetensors").read_bytes()
    )
    assert "--steps 500" in in_process("continue").stderr


def test_a_run_says_what_it_trains_on_and_that_it_starts_over(trained, home, in_process):
    said = in_process(
        "run", "--set", S + "warmup_steps=4", NO_PREVIEWS, "--select", "training/finetune"
    ).stderr
    assert re.search(rf"starting over at step 1.*continue --model {trained[2]} --steps", said)
    assert re.search(r"data: \d+ documents.*100% t2i", said)
    assert Path(re.search(r"as the model will see it: (\S+)", said)[1]).is_relative_to(home)


def test_an_overfitting_stage_is_sampled_and_its_summary_offers_a_better_model(
    home, in_process, monkeypatch, tmp_path
):
    monkeypatch.setattr(sample_schedule, "FIRST_SECONDS", 0)
    settings = ["steps=60", "learning_rate=5e-3", "checkpoint_every=10"]
    done = in_process(
        "run", NO_PREVIEWS, *(f"--set={S}{one}" for one in settings), "--select=training/finetune"
    )
    run = folder(home, last_model(done))
    assert sampled_steps(run)[0] == 1
    assert done.stderr.count("warning: the held-out loss of t2i has risen") == 1
    assert done.stdout.splitlines()[2] == "held-out loss, from the start to the end of finetune:"
    assert "warning: training/finetune: the held-out loss of t2i has risen" in done.stdout
    offered = shlex.split(re.search(r"lower loss: \S+ (.*)", done.stdout)[1])
    assert in_process(*offered).returncode == 0
    assert (tmp_path / "out.png").is_file()


def test_a_climbing_loss_stops_and_its_good_checkpoint_is_usable_and_in_the_lineage(
    trained, home, in_process
):
    settings = ["steps=30", "changes={7: {learning_rate: 2}}"]
    done = in_process("run", NO_PREVIEWS, *(f"--set={S}{one}" for one in settings))
    assert done.returncode == 1
    good = re.search(r"the loss has climbed from .* last good checkpoint is (\S+@\d+)", done.stderr)[1]
    assert int(good.partition("@")[2]) <= 6
    assert in_process("export", "--model", good, "-o", "good").returncode == 0
    packs = json.loads(in_process("trace", "packs/finetune#0", "--json").stdout)
    assert {name_of(one["folder"]): one["finished"] for one in packs["checkpoints"]} == {
        trained[2]: True,
        good.partition("@")[0]: False,
    }


def test_a_checkpoint_has_one_name_for_every_command(trained, home, in_process, tmp_path):
    name, table = trained[2], measurements(folder(home, trained[2])).to_pylist()
    best = min((row["loss/held_out"], row["step"]) for row in table if row["loss/held_out"])[1]
    assert last_model(in_process("evaluate", "--step", "best")) == f"{name}@{best}"
    assert "image: " in in_process("evaluate", "--model", f"{name}@3").stdout
    assert in_process("export", "--model", "finetune@3", "-o", "early").returncode == 0
    assert json.loads((tmp_path / "early/generate.json").read_text())["trainings"][-1]["steps"] == 3
    early, same, last = (
        nextscale.load(one).transformer.lm_head.weight for one in ("early", f"{name}@3", name)
    )
    assert early.equal(same.half().float())
    assert not early.equal(last.half().float())
    assert "Checkpoints exist for steps 3, 6" in in_process("export", "--step", "4", "-o", "none").stderr


def test_a_model_remembers_all_that_it_started_from(trained, home, in_process, tmp_path):
    later = train(
        home,
        S + f"start_from={trained[1]}@3",
        S + "lora={rank: 2}",
        S + "learning_rate=3e-2",
        "card={prompts: [a ring]}",
    )
    assert [one.step for one in board(later).Scalars("loss")] == [*range(-2, 7)]
    # What it sampled while it trained is what its merged model generates, and not its start.
    live = Image.open(samples_at(later, 6)["a red ring"]).tobytes()
    made = [
        nextscale.load(name).generate("a red ring")[0].tobytes()
        for name in (name_of(later), f"{trained[1]}@3")
    ]
    assert made[0] == live != made[1]
    assert in_process("export", "-o", "later").returncode == 0
    settings = json.loads((tmp_path / "later/generate.json").read_text())
    assert "pretrain_256" in [one["stage"] for one in settings["trainings"]]
    assert [one["steps"] for one in settings["trainings"][-2:]] == [3, 6]
    assert "Rings by Example" in settings["credits"]
    assert "initialised from `builtin`" in (tmp_path / "later/README.md").read_text()
    assert draft_with_fit(
        str(tmp_path / "new"), "finetune", ["model.pretrained=later"]
    ).recipe.replay.prompts == ["a ring"]
    assert "another model needs it" in in_process("clean", trained[1], "--yes").stderr
    assert in_process("clean", "--stale", "--checkpoints", "--yes").returncode == 0
    assert not [
        one
        for one in nextscale.Project().status()
        if one.asset == "training/finetune" and one.state != "fresh"
    ]


def test_the_lora_of_a_checkpoint_is_exported(home, in_process):
    name = name_of(train(home, S + "lora={rank: 2}", S + "learning_rate=3e-2", "evaluation.stages=[]"))
    done = in_process("export", "--lora", "--step", "3", "-o", "adapter")
    assert done.returncode == 0, done.stderr
    early, same, last = (
        torch.cat([one.flatten() for one in nextscale.load(model).transformer.parameters()])
        for model in ("adapter", f"{name}@3", name)
    )
    assert (early - same).abs().max() < (early - last).abs().max() / 5


def test_a_checkpoint_is_benchmarked_without_an_earlier_run_of_the_benchmark(trained, home, in_process):
    train(home, "benchmarks.scenes={kind: scenes, limit: 1, samples: 1}")
    done = in_process("evaluate", "--step", "3", "--benchmarks")
    assert last_model(done) == f"{trained[2]}@3"
    assert "scenes" in done.stdout


def test_any_models_are_compared(trained, home, in_process):
    _, first, second = trained
    found = json.loads(in_process("compare", first, f"{second}@3", "--json").stdout)
    assert found["variants"][f"{second}@3"]["changes"][S + "learning_rate"] == [1.5e-3, 5e-4]
    at_3 = measurements(folder(home, second))["loss/held_out"][2].as_py()
    assert found["metrics"]["training"]["held-out loss"][f"{second}@3"]["mean"] == at_3
    assert all(name in in_process("compare").stdout for name in (first, second))


def test_clean_removes_only_what_nothing_needs_also_after_a_kill(trained, home, in_process, monkeypatch):
    record = str(trained[0].parent / "rings/0.png")
    before, lineage = set(home.glob("packs/*/*")), in_process("trace", record).stdout
    assert "--yes" in in_process("clean").stderr
    with shown_progress(folder(home, trained[2])):
        assert "is running" in in_process("clean", "--yes").stderr
    assert set(home.glob("packs/*/*")) == before
    with monkeypatch.context() as killed:
        remove = storage.remove
        killed.setattr(
            removal.storage, "remove", lambda uri: remove(uri) if uri.endswith(".parquet") else 1 / 0
        )
        assert in_process("clean", "--yes").returncode == 1
    assert in_process("clean", "--yes").returncode == 0
    assert len(set(home.glob("packs/*/*"))) == len(before) - 1 == 2
    assert in_process("trace", record).stdout == lineage
    assert in_process("export", "--model", f"{trained[1]}@3", "-o", "first").returncode == 0
    assert in_process("clean", trained[1], "--checkpoints", "--yes").returncode == 0
    assert [
        (one["model"], one["checkpoints"])
        for one in json.loads(in_process("models", "--json").stdout)["models"]
    ] == [(trained[2], [])]
    assert all(one.reused for one in nextscale.Project().build("training/finetune").outputs)


def test_the_pages_show_every_training(trained, home):
    _, first, second = trained
    with visit(home) as visitor:
        page = visitor.read("/training")
        assert re.findall(r'data-model="(.*?)"', page) == [second, first]
        assert 'class="badge best"' not in page, "losses on different packs are not comparable"
        assert re.search(r"learning rate.*0\.0005.*0\.0015", page, re.DOTALL)
        run = folder(home, first).rpartition("/checkpoints/")[2]
        images = addresses(visitor.read("/variants", model=[first, second]), "/variants/sample", "src")
        images += [url for _, url in visitor.get("/training/samples", params={"run": run}).json()["images"]]
        images += [f"/training/curve?run={run}", f"/variants/curve?asset=training&name=loss&model={first}"]
        assert len({address.partition("?")[0] for address in images}) == 4
        assert all(visitor.get(address).content.startswith(b"\x89PNG") for address in images)
        ids = nextscale.Project(home=home).catalogue("t2i/captioned")["sample_id"].to_pylist()
        ways = [visitor.read(f"/way/{one:016x}").replace("<wbr>", "") for one in ids[:4]]
        assert {(first in way, second in way) for way in ways} - {(False, False)} == {(True, True)}


def test_the_form_says_what_it_would_build_and_refuses_bad_values(trained, home):
    with visit(home) as visitor:
        assert "training/finetune" not in visitor.read("/training/plan", stage="finetune")
        planned = visitor.read("/training/plan", stage="finetune", learning_rate="1e-4")
        assert re.search(r"Builds .*training/finetune", planned)
        assert "packs/finetune" not in planned
        wrong = [{"learning_rate": one} for one in ("abc", "-1", "nan", "")] + [
            {"steps": "0"},
            {"mixture.t2i": "0"},
        ]
        wrong += [
            {"start_from": one} for one in ("/etc", "builtin", f"{trained[0]}/checkpoints/{trained[1]}")
        ]
        for fields in wrong:
            assert visitor.post("/training/launch", data={"stage": "finetune", **fields}).status_code == 400
        assert visitor.get("/training/curve", params={"run": "a/../../0123456789abcdef"}).status_code == 404
        running = f"{home}/checkpoints/finetune/0123456789abcdef"
        with shown_progress(running):
            assert "Stop with a checkpoint" in visitor.read("/training")
            visitor.post("/training/stop", data={"run": "finetune/0123456789abcdef"})
            assert Path(running, "stop").exists()
        assert visitor.site.commands.told() is None
    with visit(home, read_only=True) as visitor:
        assert "<form" not in visitor.read("/training/model", name=trained[1])


def test_edit_pairs_alone_are_trained_on(tmp_path, in_process):
    for number in range(4):
        for name, image in (("control", ring(number)), ("target", ring(number + 3))):
            (tmp_path / "pairs" / name).mkdir(parents=True, exist_ok=True)
            image.save(tmp_path / f"pairs/{name}/{number}.png")
    own = [*SMALL[:-1], S + "steps=1", "sources.edit={uri: ./pairs, instruction: Change the ring.}"]
    done = in_process("run", "--recipe", "finetune", *(f"--set={one}" for one in own))
    assert done.returncode == 0, done.stderr
    assert re.search(r"data: 4 documents.*100% edit", done.stderr)


def test_wide_images_are_padded_and_one_caption_serves_all(tmp_path, in_process):
    (tmp_path / "wide").mkdir()
    for number in range(3):
        ring(number, (192, 64)).save(tmp_path / f"wide/{number}.png")
    (tmp_path / "wide/0.txt").write_text("far too long " * 200)
    own = [*SMALL, "sources.t2i.uri=wide", "curation.t2i.captions.template=a ring of sks", S + "steps=1"]
    done = in_process(
        "run",
        "--recipe",
        "finetune",
        "--select",
        "training/finetune",
        NO_PREVIEWS,
        *(f"--set={one}" for one in own),
    )
    assert "3 of 3 images lose over 25%" in done.stderr
    project, model = nextscale.Project(), nextscale.load("builtin")
    assert project.catalogue("t2i/captioned")["text"].to_pylist() == ["a ring of sks"] * 3
    (schedule,), packs = model.trained.levels["demo"].schedules(), project.packs("finetune")
    segments = [
        one for n in range(len(packs)) for document in packs[n].documents for one in document.segments
    ]
    codes = [torch.from_numpy(one.inputs.astype("int64")) for one in segments if one.kind == "image"]
    assert (
        model.tokenizer.decode(torch.stack(codes), schedule).flatten(2).std(dim=2).amax(dim=1) > 0.05
    ).all()
    project = nextscale.Project(
        None, None, ["curation.t2i.captions.template=sks, {caption}", "curation.t2i.captions.fallback=a ring"]
    )
    project.build("t2i/captioned")
    assert project.catalogue("t2i/captioned")["text"].to_pylist() == [None, "sks, a ring", "sks, a ring"]


def test_the_launchpad_takes_hyperparameters(trained, home, monkeypatch):
    monkeypatch.setenv("NEXTSCALE_HOME", str(home))
    monkeypatch.setenv("NEXTSCALE_RECIPE", str(home / "recipes/current.yaml"))
    nextscale.Project().build("tokenizer/decoder")
    definitions = build_definitions(project_from_environment)
    job = definitions.resolve_job_def("train_finetune")

    def launch(**config):
        with resume(None).open_instance() as instance:
            return job.execute_in_process({"ops": {"training__finetune": {"config": config}}}, instance)

    with pytest.raises(dg.Failure, match=r"learning_rate: .* greater than or equal to 0"):
        launch(learning_rate=-1.0)
    before = resume(None).recipe
    with pytest.raises(dg.Failure, match="not finite"):
        launch(learning_rate=1e8, steps=30, adopt=True)
    assert resume(None).recipe == before, "a launch that fails changes nothing"
    start = f"{trained[1]}@best"
    launch(learning_rate=1e-4, steps=2, lora_rank=2, mixture={"t2i": 2.0}, start_from=start, adopt=True)
    stage = resume(None).recipe.stages["finetune"]
    assert (stage.learning_rate, stage.steps, stage.lora.rank) == (1e-4, 2, 2)
    assert {one.state for one in nextscale.Project().status() if "finetune" in one.asset} == {"fresh"}
    assert [one.name for one in stored_models(resume(None)) if one.place.manifest][:-1] == [*trained[1:]]
    card = definitions.resolve_asset_graph().get(dg.AssetKey(["cards", "finetune"]))
    assert card.parent_keys == {dg.AssetKey(["packs", "finetune"])}
