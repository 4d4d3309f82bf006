"""The queue of the web UI, with commands that record their arguments and end when the test says so."""

import json
import sys
from contextlib import closing, contextmanager

import pytest
from tests.unfitted import begin, draft
from tests.waiting import wait_until

from nextscale.infra.errors import UserError
from nextscale.pipelines.pages.common import running_command
from nextscale.pipelines.pages.common.commands import Commands
from nextscale.pipelines.pages.training.launch_queue import MAX_REQUESTS
from nextscale.pipelines.pages.training.queue_entry import Hyperparameters, QueueEntry
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.retrain import archive_recipe

pytestmark = pytest.mark.integration

STAND_IN = """
import json, pathlib, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(130))
home = pathlib.Path(sys.argv[-1])
with (home / "started").open("a") as file:
    print(json.dumps(sys.argv[1:-2]), file=file)
while not (home / "end").exists():
    time.sleep(0.01)
code = int((home / "end").read_text())
(home / "end").unlink()
print("the last line")
sys.exit(code)
"""


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setattr(running_command, "_MAIN", STAND_IN)
    begin(str(tmp_path), "demo")
    (tmp_path / "started").touch()
    return tmp_path


@contextmanager
def serve(home):
    with closing(Commands(str(home), home)) as commands, commands.queue.work():
        yield commands.queue


def request(home, name, **given):
    recipe = archive_recipe(resume(str(home)))
    return QueueEntry(action="train", target="sft", recipe=recipe, name=name, given=Hyperparameters(**given))


def started(home, count):
    """The name in each command that has started, once there are `count`."""
    file = home / "started"
    wait_until(lambda: file.read_text().count("\n") >= count, f"command {count} to start")
    return [json.loads(line)[-1].removeprefix("--name=") for line in file.read_text().splitlines()]


def end(home, queue, code=0):
    (running,) = (one.id for one in queue.read() if one.state == "running")
    (home / "code").write_text(str(code))
    (home / "code").rename(home / "end")

    def has_ended():
        queue.advance()
        return all(one.id != running or one.state != "running" for one in queue.read())

    wait_until(has_ended, "the command to end")


def states(queue):
    return {one.name: one.state for one in queue.read()}


def test_requests_run_one_at_a_time_in_the_order_that_the_user_chose(home):
    a, b, c, d = (request(home, name) for name in "abcd")
    with serve(home) as queue:
        queue.submit([a, b, c, d])
        assert started(home, 1) == ["a"]
        queue.move(d.id, -1)
        queue.move(b.id, -1)  # It cannot pass the running request.
        queue.cancel(b.id)
        assert states(queue) == {"a": "running", "d": "waiting", "c": "waiting"}
        end(home, queue, code=1)
        assert started(home, 2) == ["a", "d"]
        assert next(one.problem for one in queue.read() if one.id == a.id) == "the last line"
        queue.cancel(d.id)
        assert started(home, 3) == ["a", "d", "c"]
        end(home, queue)
        assert states(queue) == {"a": "failed"}
        queue.retry(a.id)
        assert started(home, 4)[-1] == "a"


@pytest.mark.parametrize("is_interrupted_first", [False, True])
def test_a_restart_resumes_the_running_request_and_keeps_the_others(home, is_interrupted_first):
    with serve(home) as queue:
        queue.submit([request(home, "a"), request(home, "b")])
        started(home, 1)
        if is_interrupted_first:  # Ctrl-C may reach the command before it reaches the server.
            end(home, queue, code=130)
            assert states(queue) == {"a": "interrupted", "b": "waiting"}
    with serve(home) as queue:
        assert started(home, 2) == ["a", "a"]
        assert states(queue) == {"a": "running", "b": "waiting"}


def test_a_request_keeps_what_was_forgotten_since_its_recipe_was_archived(home):
    queued = request(home, "a")
    begin(str(home), None, ["forgotten=['0123456789abcdef']"])
    assert list(draft(str(home), queued.recipe).recipe.forgotten) == ["0123456789abcdef"]


def test_a_request_inherits_nothing_from_the_launch_before_it(home):
    before = resume(str(home)).recipe
    with serve(home) as queue:
        queue.submit([request(home, "a"), request(home, "b", steps=7)])
        started(home, 1)
        begin(str(home), None, ["stages.sft.learning_rate=0.5", "stages.alignment.steps=3"])  # as "a" would
        assert resume(str(home)).recipe != before
        end(home, queue)
        started(home, 2)
    _, base, steps, mode, _, name = json.loads((home / "started").read_text().splitlines()[1])
    assert (steps, mode, name) == ("--set=stages.sft.steps=7", "--experiment", "--name=b")
    assert draft(str(home), base.removeprefix("--recipe=")).recipe == before


def test_a_request_whose_base_is_gone_fails_in_one_line_and_the_next_one_runs(home):
    with serve(home) as queue:
        queue.submit([request(home, "a", start_from="sft/01234567@20"), request(home, "b")])
        assert started(home, 1) == ["b"]
        (failed,) = (one for one in queue.read() if one.state == "failed")
    assert failed.problem.startswith("sft/01234567@20: the home has no such model")


@pytest.mark.parametrize(("state", "left"), [("running", ["a", "b"]), ("stopping", ["b"])])
def test_no_request_is_stuck_after_a_power_cut(home, state, left):
    requests = [request(home, "a").model_dump() | {"state": state}, request(home, "b").model_dump()]
    (home / "dagster/queue.json").write_text(json.dumps({"home": str(home), "requests": requests}))
    with serve(home) as queue:
        assert started(home, 1) == left[:1]
        assert list(states(queue)) == left


def test_a_taken_name_and_too_many_requests_are_refused(home):
    with serve(home) as queue:
        queue.submit([request(home, "a")])
        with pytest.raises(UserError, match="already the name of a queued training"):
            queue.submit([request(home, "b"), request(home, "a")])
        with pytest.raises(UserError, match="limited to"):
            queue.submit([request(home, "")] * MAX_REQUESTS)
        assert list(states(queue)) == ["a"]


@pytest.mark.parametrize(
    "foreign",
    [
        {"action": "forget", "target": "--help"},
        {"action": "continue", "target": "/etc"},
        {"action": "train", "target": "sft.x=1 --set=y"},
        {"action": "train", "target": "sft", "given": {"start_from": sys.executable}},
    ],
)
def test_a_queue_that_came_with_the_home_can_do_no_more_than_the_forms(home, foreign):
    recipe = archive_recipe(resume(str(home)))
    (home / "dagster/queue.json").write_text(
        json.dumps({"requests": [foreign | {"recipe": recipe, "id": "0" * 16}]})
    )
    with serve(home) as queue:
        assert "copied or moved" in queue.read()[0].problem
        queue.retry("0" * 16)
        assert [(one.state, "copied" in one.problem) for one in queue.read()] == [("failed", False)]
    assert not (home / "started").read_text()


def test_a_failed_request_leaves_once_the_same_one_has_succeeded(home):
    with serve(home) as queue:
        for number, (name, steps, code) in enumerate([("a", 1, 1), ("b", 2, 1), ("a", 1, 0)], 1):
            queue.submit([request(home, name, steps=steps)])
            started(home, number)
            end(home, queue, code)
        assert states(queue) == {"b": "failed"}
