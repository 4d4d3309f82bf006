"""A recipe is fitted to the nodes of a real Ray cluster, and to nothing if the cluster cannot be reached."""

import json
import socket
from functools import partial

import pytest
from PIL import Image
from tests.ports import find_free_port
from tests.ray_clusters import LOOPBACK, loopback_cluster, name_unreachable_cluster

import nextscale
from nextscale.infra.errors import UserError
from nextscale.infra.launching import job_server
from nextscale.pipelines.project import project_from_environment
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

SOURCE = "sources.t2i.uri=photos"


@pytest.fixture(autouse=True)
def _photos(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "photos").mkdir()
    Image.new("RGB", (400, 400)).save(tmp_path / "photos/0.png")


def options(*settings):
    return ["--recipe=unified", *(f"--set={one}" for one in (SOURCE, *settings))]


def show(in_process, *arguments):
    done = in_process("recipe", "--json", *arguments)
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    return {one["key"]: one["value"] for one in report["values"]}, "\n".join(report["notes"])


def fit(*settings):
    workspace = draft_with_fit("home", "unified", [SOURCE, *settings])
    workspace.require_final_fit()
    return workspace.recipe


def count_workers(recipe):
    return {one.workers for one in (*recipe.stages.values(), recipe.reinforcement)}


@pytest.fixture(params=["ray_jobs", "RAY_ADDRESS"])
def unreachable(request, monkeypatch):
    """The settings for a cluster at a closed port, and the words that report it."""
    if request.param == "ray_jobs":
        return name_unreachable_cluster(), "no Ray job server answers. Start Ray there"
    monkeypatch.setenv("RAY_ADDRESS", f"127.0.0.1:{find_free_port()}")
    return [], "no Ray cluster responds. Start Ray there"


def test_an_unreachable_cluster_is_shown_without_the_limits_of_this_machine(
    in_process, unreachable, tmp_path
):
    settings, message = unreachable
    values, notes = show(in_process, *options(*settings), "--fit=256")
    assert message in notes
    assert "curation.t2i.main_subject.max_images" not in values
    assert (values["levels.large.schedule"][-1], values["stages.pretrain_large.readings.max_steps"]) == (
        32,
        100000,
    )
    values, notes = show(in_process, *options(*settings, "device=cuda", "expected.t2i.count=2e4"))
    assert message in notes
    assert (values["tokens.device"], values["model.sizes.hidden"]) == ("cuda", 512)
    assert not (tmp_path / "home").exists()


def test_this_machine_has_those_limits(in_process):
    values, notes = show(in_process, *options("device=cpu"), "--fit=256")
    assert (values["curation.t2i.main_subject.max_images"], "warning" in notes) == (400, False)


@pytest.mark.parametrize(
    "command", [["run"], ["run", "--fit=256"], ["run", "--set=device=cuda"], ["recipe", "-o", "mine.yaml"]]
)
def test_nothing_is_stored_for_an_unreachable_cluster(in_process, unreachable, tmp_path, command):
    settings, message = unreachable
    done = in_process(*command, *options(*settings))
    (line,) = (one for one in done.stderr.splitlines() if "1 file: 1 read" not in one)
    assert (done.returncode, message in line) == (1, True)
    assert [path.name for path in tmp_path.iterdir()] == ["photos"]


def test_dagster_loads_that_recipe_but_no_step_stores_it(unreachable, tmp_path, monkeypatch):
    settings, message = unreachable
    own = "".join(f"{one.replace('=', ': ')}\n" for one in settings)
    (tmp_path / "mine.yaml").write_text((SHIPPED / "photos.yaml").read_text() + own)
    monkeypatch.setenv("NEXTSCALE_RECIPE", "mine.yaml")
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    project = project_from_environment()
    with pytest.raises(UserError, match=message):
        project.around_step().__enter__()
    assert not (tmp_path / "home").exists()


def test_a_home_that_has_its_fit_does_not_ask_the_cluster(unreachable):
    settings, _ = unreachable
    read = partial(draft_with_fit, "home", "unified", [SOURCE, *settings])
    (first := read("256", has_gpu=True, gpus=8)).keep_recipe()
    assert fit(*settings) == read("256").recipe == first.recipe
    assert (read("256").fit_problem, bool(read("128").fit_problem)) == (None, True)
    with pytest.raises(UserError, match="Start Ray there"):
        nextscale.Project(home="home", fit="auto").save_recipe("mine.yaml")


def test_the_same_size_is_fitted_again_when_a_home_moves_to_a_cluster(monkeypatch):
    draft_with_fit("home", "unified", [SOURCE], "256").keep_recipe()
    assert draft_with_fit("home", None, name_unreachable_cluster(), "256").fit_problem
    monkeypatch.setenv("RAY_ADDRESS", f"127.0.0.1:{find_free_port()}")
    assert draft_with_fit("home", None, [], "256").fit_problem


def test_a_server_that_never_answers_is_reported(monkeypatch):
    monkeypatch.setattr(job_server, "ANSWER_SECONDS", 0.05)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        pytest.raises(UserError, match="no Ray job server"),
    ):
        fit("launcher=ray_jobs", f"ray_address=http://127.0.0.1:{silent.getsockname()[1]}")


@pytest.mark.integration
def test_the_fit_follows_the_gpus_of_the_nodes(forked_python, monkeypatch, tmp_path):
    with loopback_cluster(forked_python, cpus=0) as cluster:
        cluster.add_node(cpus=1, gpus=1)
        one = fit(*cluster.settings, "model.pretrained=null")
        cluster.add_node(cpus=1, gpus=7)
        for name, value in (LOOPBACK | {"RAY_ADDRESS": cluster.address}).items():
            monkeypatch.setenv(name, value)
        eight = fit()
    assert (count_workers(one), count_workers(eight)) == ({1}, {8})
    # Only a job server would run the jobs that ask for no GPU on its head node, which has none.
    assert (one.device, eight.device) == ("cuda", "auto")
    for recipe, side in ((one, 256), (eight, 128)):  # One photo continues the base model, at its own size.
        assert (recipe.tokens.device, recipe.levels["large"].pixels) == ("cuda", side**2)
    assert not (tmp_path / "home").exists()


@pytest.mark.chaos
def test_four_nodes_of_eight_gpus(forked_python, in_process, monkeypatch):
    with loopback_cluster(forked_python, cpus=1, gpus=8) as cluster:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")  # The submitting machine's GPUs do not count.
        assert count_workers(fit(*cluster.settings)) == {8}
        for _ in range(3):
            cluster.add_node(cpus=1, gpus=8)
        values, notes = show(in_process, *options(*cluster.settings))
        # The run stops after its checks, because its autoencoder is missing.
        wasteful = ("tokenizer.autoencoder=./missing", "reinforcement.workers=8", "vlm={kind: source}")
        done = in_process("run", *options(*cluster.settings, *wasteful))
    assert "the cluster has 32 GPUs" in notes
    for key in (
        "stages.pretrain_large.workers",
        "stages.pretrain_large.packs_per_step",
        "reinforcement.workers",
    ):
        assert values[key] == 32
    assert "device" not in values
    (warning,) = (line for line in done.stderr.splitlines() if "of 32 GPUs" in line)
    assert warning.startswith("warning: reinforcement uses 8 of 32 GPUs")


@pytest.mark.chaos
def test_a_cluster_of_cpus_gets_its_own_cores_and_weights(forked_python, tmp_path, monkeypatch):
    (cache := tmp_path / "torch/hub/checkpoints").mkdir(parents=True)
    (tmp_path / "videos").mkdir()
    with loopback_cluster(forked_python, cpus=8, TORCH_HOME=str(cache.parents[1])) as cluster:
        cluster.add_node(cpus=3)
        without = fit(*cluster.settings, "sources.video.uri=videos")
        (cache / "raft_small_C_T_V2-01064c6d.pth").touch()
        with_weights = fit(*cluster.settings, "sources.video.uri=videos")
    assert [one.curation.video.flow.kind for one in (without, with_weights)] == ["dis", "raft"]
    assert (without.reinforcement.threads, without.reinforcement.steps, without.tokens.device) == (
        3,
        36,
        "cpu",
    )
    assert without.curation.t2i.main_subject.max_images is None


@pytest.mark.chaos
def test_a_cluster_without_workers_is_fitted_to_its_declared_limit(forked_python, monkeypatch):
    with loopback_cluster(forked_python, cpus=0, NEXTSCALE_MAX_GPUS="16") as cluster:
        recipe = fit(*cluster.settings)
        # With RAY_ADDRESS, this process drives the jobs, and it has not been told the limit.
        for name, value in (LOOPBACK | {"RAY_ADDRESS": cluster.address}).items():
            monkeypatch.setenv(name, value)
        with pytest.raises(UserError, match=r"no workers yet.*NEXTSCALE_MAX_GPUS"):
            fit()
    assert (count_workers(recipe), recipe.device) == ({16}, "cuda")
