"""The review page: decisions are stored in the home, and the benchmark honours them."""

import html
import json
import re

import pytest
from small_project import small_recipe
from tests.jobs.benchmarks import canvas_files
from tests.jobs.common.vlm.server import VlmServer
from tests.pipelines.pages.test_pages import addresses, visit

from nextscale.assets.home.reviews import REVIEWS, read_decisions, store_decision
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.errors import UserError
from nextscale.jobs.benchmarks.prompts import read_prompts
from nextscale.pipelines.workspace.home import Workspace, resume


def test_a_decision_can_be_taken_back_and_a_damaged_file_is_never_empty(tmp_path):
    store_decision(home := str(tmp_path), ["a", "b"], "rejected")
    store_decision(home, ["a"], None)
    assert read_decisions(home) == {"b": "rejected"}
    (tmp_path / REVIEWS).write_text('{"samples": ')
    with pytest.raises(UserError, match="Restore the file"):
        store_decision(home, ["a"], "accepted")


@pytest.mark.chaos
def test_decisions_on_the_page_choose_the_prompts(tmp_path):
    home = str(tmp_path / "home")
    with VlmServer(canvas_files.writer) as server:
        section = canvas_files.benchmark(tmp_path, server, 3)
        every = {"canvas": section, "strict": section | {"only_accepted": True}}
        Workspace(home, small_recipe(f"benchmarks={json.dumps(every)}")).keep_recipe()
        with visit(home) as visitor:

            def build(name):
                project, instance = resume(home).project(), visitor.site.home.instance
                *_, made = materialize_stale(project, instance, f"+prompts/{name}")
                visitor.site.home.distrust()
                return [case.id for case in read_prompts(made.folder).cases]

            def post(sample, decision):
                return visitor.post("/review/canvas", data={"sample": sample, "decision": decision})

            assert "/review/canvas" in addresses(visitor.read("/benchmarks"))
            assert "not been built yet" in visitor.read("/review/canvas")
            ids, page = build("canvas"), visitor.read("/review/canvas")
            assert list(dict.fromkeys(re.findall(r'name="sample" value="(\w+)"', page))) == ids
            assert canvas_files.MARKUP not in page
            assert html.escape(canvas_files.MARKUP) in page
            assert visitor.get(addresses(page, "/sample/", "src")[0]).headers["content-type"] == "image/jpeg"
            assert "samples/canvas" in visitor.read("/") + visitor.read("/assets/samples/canvas")
            with pytest.raises(UserError, match="not_reviewed 3"):
                build("strict")

            assert "accepted 1" in post(ids[0], "accepted").text
            assert visitor.site.home.look().stage("prompts/canvas").state == "fresh"
            assert "rejected 1" in post(ids[1], "rejected").text
            assert visitor.site.home.look().stage("prompts/canvas").state == "stale"
            assert (build("canvas"), build("strict")) == ([ids[0], ids[2]], [ids[0]])
            assert ids[1] not in visitor.read("/review/canvas", state="undecided")
            assert [post("0" * 16, "rejected").status_code, post(ids[2], "maybe").status_code] == [404, 400]
            post(ids[1], "undecided")
            assert build("canvas") == ids
        assert len(server.seen) == 6, "nothing is asked twice"
    with visit(home, read_only=True) as visitor:
        assert "<button" not in visitor.read("/review/canvas")
        assert post(ids[2], "rejected").status_code == 403
    assert read_decisions(home) == {ids[0]: "accepted"}
