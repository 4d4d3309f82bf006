"""The gallery and its viewer in a real browser, and the same views from the command line and from Python."""

import io
import json
import re
import shutil
from pathlib import Path

import av
import numpy as np
import pytest
from PIL import Image, ImageOps
from selenium.webdriver import ActionChains, Keys
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of
from tests.pipelines.pages.test_pages import addresses, visit
from tests.ports import find_free_port
from tests.waiting import wait_until

import nextscale
from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.home.forgotten import Forgotten, add_forgotten
from nextscale.infra.errors import UserError
from nextscale.infra.system.web import Guard
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.pages.data.record_texts import Replacement
from nextscale.pipelines.pages.server import _serving
from nextscale.pipelines.pages.training.launch_request import LaunchRequest

GALLERY = "/data/t2i/captioned"
MARKUP = "</textarea><img src=x id=injected>"
CATS, DOGS = ([f"{topic}/{number}.png" for number in range(5)] for topic in ("cats", "dogs"))


def make_texture(seed, size):
    pixels = np.random.default_rng(seed).integers(30, 220, (12, 12, 3), np.uint8)
    return Image.fromarray(pixels).resize(size, Image.Resampling.BICUBIC)


def write_sources(root):
    """Write images, of which `dogs/0.png` has bars, and an AVI with odd sides, which no browser plays."""
    images = {name: make_texture(seed, (128, 96)) for seed, name in enumerate(CATS + DOGS)}
    images |= {"dogs/copy.png": images[DOGS[1]], "dogs/small.png": make_texture(99, (40, 40))}
    images[DOGS[0]] = ImageOps.expand(images[DOGS[0]], (0, 16), "white")
    for name, image in images.items():
        (path := root / "images" / name).parent.mkdir(parents=True, exist_ok=True)
        image.save(path)
        path.with_suffix(".txt").write_text("a cat among cattle" if name in CATS else "a dog and a cat")
    (root / "videos").mkdir()
    with av.open(root / "videos/walk.avi", "w") as file:
        stream = file.add_stream("ffv1", 10, width=129, height=97)
        for step in range(30):
            frame = make_texture(50, (129, 97))
            frame.paste(make_texture(51, (36, 36)), (3 * step, 30))
            file.mux(stream.encode(av.VideoFrame.from_image(frame)))
        file.mux(stream.encode())


@pytest.fixture(scope="module")
def built(ray_session, tmp_path_factory):
    write_sources(root := tmp_path_factory.mktemp("gallery"))
    loose = {"min_side": 48, "min_sharpness": 0}
    recipe = {
        "format": 3,
        "name": "gallery",
        "sources": {"t2i": {"uri": str(root / "images")}, "video": {"uri": str(root / "videos")}},
        "curation": {
            "t2i": {"filters": loose},
            "video": {
                "filters": {"min_side": 48, "max_looks_rank": 1, "max_clarity_rank": 1},
                "classes": {},
                "max_frames": 2,
            },
        },
        "model": {"pretrained": "builtin"},
        "stages": {"tune": {"mixture": {"t2i": 1, "video": 1}, "steps": 2}},
        "metrics": None,
    }
    (root / "recipe.yaml").write_text(json.dumps(recipe))
    nextscale.Project(root / "recipe.yaml", root / "home").run("t2i/captioned,video/selected")
    return root


@pytest.fixture
def project(built, tmp_path):
    shutil.copytree(built, tmp_path, dirs_exist_ok=True, symlinks=True)
    return nextscale.Project(home=tmp_path / "home")


class User:
    """Somebody at a browser, who lets the page finish its work after each step."""

    def __init__(self, browser, address):
        self.browser, self.address = browser, address

    def ask(self, expression):
        return self.browser.execute_script(f"return {expression}")

    def settle(self, expression="!document.body.matches('.working')"):
        wait_until(lambda: self.ask(expression), expression, details=lambda: text_of(self.browser))

    def open(self, path):
        self.browser.get(self.address + path)
        self.settle()

    def press(self, *keys):
        ActionChains(self.browser).send_keys(*keys).perform()
        self.settle()

    def click(self, selector):
        self.browser.find_element("css selector", selector).click()
        self.settle()

    def go_back(self):
        self.browser.back()
        self.settle()

    def read(self, selector):
        return self.ask(f"document.querySelector({selector!r})?.textContent.trim()")

    @property
    def record(self):
        return self.read("#viewer[open] h2 bdi")


@pytest.fixture
def user(project, browser, monkeypatch):
    monkeypatch.setattr("nextscale.pipelines.pages.data.gallery.PAGE", 3)
    port = find_free_port()
    with visit(project.home) as visitor, _serving(Guard(visitor.app), [("127.0.0.1", port)]):
        yield User(browser, f"http://127.0.0.1:{port}")


def list_actions(project):
    return [one.title for one in read_corrections(project.home).actions]


def read_export(folder):
    (table,) = Path(folder).rglob("metadata.jsonl")
    rows = map(json.loads, table.read_text().splitlines())
    return {row["source"]: row | {"bytes": (table.parent / row["file_name"]).read_bytes()} for row in rows}


def test_the_viewer_works_by_keyboard_alone(user, project):
    user.open(f"{GALLERY}?source=dogs")
    # The keys come faster than the records load, and lead across the end of a page.
    user.press(Keys.RIGHT, Keys.ENTER)
    user.press("r", "K", "r", "e", " or rock")
    assert (user.record, user.read("#position")) == (DOGS[3], "4 of 7")
    user.press(MARKUP, Keys.ENTER, Keys.LEFT)
    done = [f"reject {DOGS[0]}", f"keep {DOGS[1]}", f"reject {DOGS[2]}", f"change the text of {DOGS[3]}"]
    assert (user.record, list_actions(project)) == (DOGS[2], done)
    user.press("u", "u", "u")
    assert (user.record, user.read("#toast")) == (DOGS[1], f"Undone: keep {DOGS[1]}.")
    user.press("y", "y", "y", Keys.RIGHT)
    user.browser.refresh()
    user.settle()
    assert (user.read("textarea"), list_actions(project)) == (f"a dog and a cat or rock{MARKUP}", done)
    assert user.read("#injected") is None
    user.press(*[Keys.RIGHT] * 4)
    assert user.read(".rejection p") == "Rejected as “small”: it measures 40, below the minimum of 48."
    user.press(Keys.ESCAPE)
    assert (user.record, user.ask("document.activeElement.title")) == (None, "dogs/small.png")

    user.open("/data/video/selected")
    user.press(Keys.RIGHT, Keys.ENTER)
    user.settle("document.querySelector('video').currentTime > 0")
    assert user.ask("document.querySelector('video').duration") == pytest.approx(3, abs=0.15)
    assert user.ask("document.querySelectorAll('.frames .chosen').length") == 2
    user.ask("document.querySelector('video').src = URL.createObjectURL(new Blob(['no video']))")
    sees(user.browser, ["cannot play the clip. These are its frames."])


def test_back_restores_each_state_and_undo_never_takes_the_wrong_edit(user, project):
    user.open(GALLERY)
    user.click("[name=size][value=large]")
    user.click("[name=topic][value=dogs]")
    assert (user.read("#total"), user.ask("gallery.dataset.size")) == ("5 records", "large")
    user.go_back()
    assert (user.read("#total"), user.ask("filters.topic.value")) == ("12 records", "")

    user.click(f"[title='{CATS[0]}']")
    user.press("e", " first", Keys.ENTER, Keys.ESCAPE)
    user.click(f"[title='{CATS[1]}']")
    user.press("e", " second")  # Leaving the record saves this text.
    user.go_back()
    user.go_back()
    assert user.record == CATS[0]
    user.press("u")
    assert user.read("#toast") == f"Undone: change the text of {CATS[1]}."
    assert list_actions(project) == [f"change the text of {CATS[0]}"]

    project.correct([{"record": DOGS[4], "action": "reject"}], apply=False)  # As in another tab.
    user.press("u", "u")
    assert ("out of date" in user.read("#toast"), len(list_actions(project))) == (True, 2)
    assert f"Undo: reject {DOGS[4]}" in user.read("#viewer .history")


def test_the_selection_replace_and_export_follow_the_view(user, project):
    user.open(f"{GALLERY}?status=kept")
    user.press("a")
    user.click("#everything")
    assert user.read("#selected") == "10 selected"
    user.click(".tile > input")
    assert (user.read("#selected"), user.ask("everything.checked")) == ("2 selected", False)
    user.click("[name=topic][value=dogs]")
    user.click("[rel=next]")
    user.click(".tile > input")
    assert user.read("#selected") == "3 selected, 2 not on this page"
    user.click("#show-replace")
    user.press("cat", Keys.TAB, MARKUP)
    sees(user.browser, ["Replace in 3 records", f"a cat{MARKUP} among cattle"])
    assert (list_actions(project), user.read("#injected")) == ([], None)
    user.press(Keys.ENTER)
    (action,) = read_corrections(project.home).actions
    assert [one.name for one in action.records.values()] == [*CATS[1:3], DOGS[3]]

    user.click("#show-export")
    sees(user.browser, ["These 5", "All 10", "Originals"])
    click(user.browser, "Export the dataset")
    sees(user.browser, ["Exported to", "5 not selected", "1 cropped"])
    assert sorted(read_export(f"{project.home}/exports")) == DOGS


def test_an_export_has_the_chosen_records_as_crops_or_originals(project, tmp_path):
    (tmp_path / "names.txt").write_text(f"\ufeff{DOGS[0]}\r\n\r\n{CATS[0]}\r\n")
    options = [f"--records={tmp_path}/names.txt", "--where=words=dog", "--images=originals"]
    app(
        ["export-dataset", "--home", project.home, f"--out={tmp_path}/whole", *options], standalone_mode=False
    )
    (whole,) = read_export(tmp_path / "whole").values()
    assert (whole["bytes"], whole["height"]) == ((tmp_path / "images" / DOGS[0]).read_bytes(), 128)
    assert project.export_dataset(tmp_path / "crops", where={"stage": "scored", "source": "dogs/"}) == 5
    assert Image.open(io.BytesIO(read_export(tmp_path / "crops")[DOGS[0]]["bytes"])).height == 96
    for where, message in [
        ({"reason": "exact_duplicate"}, "no kept captioned image"),  # The copy has a kept record's sample id.
        ({"task": "add"}, "is no filter"),
        ({"topic": ""}, "has no value"),
        ({"drop": "none"}, "no finished drop"),
        ({"content": "a dog"}, "no embedding"),
    ]:
        with pytest.raises(UserError, match=message):
            project.export_dataset(tmp_path / "refused", where=where)
    assert not (tmp_path / "refused").exists()


def test_an_export_waits_for_apply_without_naming_a_command(project, monkeypatch):
    project.correct([{"record": CATS[0], "action": "reject"}])
    with visit(project.home) as visitor:
        assert "Build it now" in visitor.read("/dataset/t2i")
        monkeypatch.setattr(visitor.site.commands.queue, "advance", lambda: None)
        visitor.site.commands.queue.submit([LaunchRequest(action="build", target="t2i/corrected")])
        assert "is being built" in visitor.read("/dataset/t2i")
        assert "is being built" in visitor.post("/dataset/t2i", data={"form": "parquet"}).text


def test_filters_apply_before_the_best_matches_are_chosen(project):
    with visit(project.home) as visitor:
        ranked = visitor.sources(GALLERY, like=DOGS[1])
        assert visitor.sources(GALLERY, like=DOGS[1], best=2) == [DOGS[1], "dogs/copy.png"]
        assert "limited to the best 2" in visitor.read(GALLERY, like=DOGS[1], best=2)
        for only_cats in ({"topic": "cats"}, {"words": "cattle"}):
            found = visitor.sources(GALLERY, like=DOGS[1], best=2, **only_cats)
            assert found == [name for name in ranked if name in CATS][:2]
        page = visitor.read(GALLERY, like=DOGS[1], cutoff=0.99)
        assert re.findall(r'similarity">(.*?)<', page) == ["1.000"] * 2
        assert not visitor.sources(GALLERY, like=DOGS[1], best=2, topic="none")
        for wrong in ({"best": 0}, {"best": "inf"}, {"cutoff": "nan"}):
            assert visitor.get(GALLERY, params={"like": DOGS[1]} | wrong).status_code == 400


def test_a_forgotten_record_is_served_in_no_form(project):
    with visit(project.home) as visitor:
        clip = project.catalogue("video/scored").to_pylist()[0]
        image = project.catalogue("t2i/scored").to_pylist()[0]
        shown = {"video/selected": clip, "t2i/captioned": image, "t2i/scored": image}

        def list_media():
            pages = (visitor.read(f"/viewer/{key}", source=row["source"]) for key, row in shown.items())
            return addresses("".join(pages), "/", "(?:src|data-clip)")

        urls = [*list_media(), f"/original/t2i/scored?drop=t2i-0000&name={image['source']}"]
        assert {url.split("/")[1] for url in urls} == {"clip", "member", "thumbnail", "original"}
        assert {visitor.get(url).status_code for url in urls} == {200}
        for family, row in (("video", clip), ("t2i", image)):
            gone = Forgotten(sample_id=f"{row['sample_id']:016x}", family=family, records=(row["source"],))
            add_forgotten(project.home, [gone])
        assert {visitor.get(url).status_code for url in urls} == {404}  # No page has been loaded since.
        assert not list_media()
        assert (
            "in 4 records" in visitor.post("/corrections/preview/t2i/captioned", data={"find": "among"}).text
        )


def test_replace_undo_and_redo_work_without_a_browser(project, capsys):
    replacing = ["--replace", "cat", "fox", "--whole-words", "--where=topic=cats", "--dry-run"]
    app(["correct", "--home", project.home, *replacing], standalone_mode=False)
    assert (capsys.readouterr().out.count("-> a fox among cattle"), list_actions(project)) == (5, [])
    assert project.replace("cat", "fox", where={"source": CATS[0]})[0]["new"] == "a fox among foxtle"
    project.apply_corrections()
    project.correct([{"record": CATS[1], "action": "reject"}], apply=False)
    before, titles = read_corrections(project.home).actions, list_actions(project)
    assert [project.undo(), project.undo()] == titles[::-1]
    assert not read_corrections(project.home).wanted
    assert project.redo() == titles[0]
    app(["correct", "--home", project.home, "--redo=2"], standalone_mode=False)
    assert read_corrections(project.home).actions == before
    project.undo()
    project.correct([{"record": CATS[1], "action": "keep"}], apply=False)
    with pytest.raises(UserError, match="correction 3 would overrule it"):
        project.redo()


@pytest.mark.parametrize(
    ("text", "find", "expected"),
    [
        ("cat, bobcat, cat's cats", "cat", "_, bobcat, _'s cats"),
        ("cafe cafe\u0301", "cafe", "_ cafe\u0301"),
        ("a dog, 4k, 4km", ", 4k", "a dog_, 4km"),
        ("c++ or cc", "c++", "_ or cc"),
    ],
)
def test_whole_words_end_where_a_reader_ends_them(text, find, expected):
    assert "_".join(Replacement(find, "", whole_words=True).split(text)) == expected
