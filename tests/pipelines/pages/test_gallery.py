"""The gallery and its viewer in a real browser, and the same views from the command line and from Python."""

import io
import json
import re
import shutil
import threading
import zipfile
from dataclasses import asdict
from pathlib import Path

import av
import numpy as np
import pyarrow.parquet as pq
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
from nextscale.jobs.common.media.videos import Frame
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.pages.data.clips import _encode
from nextscale.pipelines.pages.data.dataset_download import reserve_export
from nextscale.pipelines.pages.data.record_texts import Replacement
from nextscale.pipelines.pages.server import _serving
from nextscale.pipelines.pages.training.queue_entry import QueueEntry
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections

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
    for folder in ("control", "target"):
        (root / "edits" / folder).mkdir(parents=True)
    for number in range(7):  # The last four edits change too little.
        image = make_texture(200 + number, (128, 96))
        image.save(root / f"edits/control/{number}.png")
        image.paste("blue", (20, 20, 60, 60) if number < 3 else (0, 0, 1, 1))
        image.save(root / f"edits/target/{number}.png")
        (root / f"edits/target/{number}.txt").write_text("add a blue square")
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
        "sources": {
            "t2i": {"uri": str(root / "images")},
            "edit": {"kind": "pairs", "uri": str(root / "edits")},
            "video": {"uri": str(root / "videos")},
        },
        "curation": {
            "t2i": {"filters": loose},
            "edit": {"filters": {"min_side": 48}, "synthetic": None, "target": {"add": 1}, "max_bad": 1},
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
    nextscale.Project(root / "recipe.yaml", root / "home").run("t2i/captioned,edit/mixed,video/selected")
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

    user.press("u")  # An export refuses to leave out a pending correction.
    assert list_actions(project) == []
    user.click("#show-export")
    sees(user.browser, ["These 5", "All 10", "Originals"])
    click(user.browser, "Export the dataset")
    sees(user.browser, ["Exported to", "5 not selected", "1 cropped"])
    assert sorted(read_export(f"{project.home}/exports")) == DOGS


def test_a_family_opens_on_its_final_dataset_and_exports_it(user, project, tmp_path):
    user.open("/data?family=edit")
    assert "3 kept, 4 rejected, 0 errored" in user.read("#dataset-counts")
    user.click("[name=status][value=rejected]")
    user.press("a")
    user.click("#everything")
    user.click("#keep")
    project.run(project.apply_corrections())

    user.open("/")
    user.click("[aria-label='Browse edit']")
    browsed = user.ask("location.pathname")
    user.open("/data?family=edit")
    assert user.ask("location.pathname") == browsed == "/data/edit/corrected"
    assert "7 kept (4 by a correction), 0 rejected" in user.read("#dataset-counts")
    assert (user.read("#total"), user.read("#earlier-stage")) == ("7 records", None)
    user.open(f"{browsed}?sort=changed")
    user.press(Keys.RIGHT, Keys.ENTER)
    assert "corrected: keep" in user.read("#viewer h2")
    assert "ssim" in user.read("#columns-scores")

    user.open("/data/edit/audited")
    assert (
        user.read("#facet-status").split()[1:],
        user.ask("document.querySelector('#earlier-stage a').pathname"),
    ) == (
        ["kept", "3", "rejected", "4"],
        browsed,
    )
    user.browser.execute_cdp_cmd(
        "Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)}
    )
    user.click("#show-export")
    assert ("All 7" in user.read("#dataset"), user.read("#download")) == (True, None)
    user.click("#export-dataset")
    sees(user.browser, ["Exported to", "7 edits"])
    user.click("#download")
    (archive,) = wait_until(lambda: list(tmp_path.glob("edit-*.zip")), "the download")
    with zipfile.ZipFile(archive) as file:
        assert len(pq.read_table(io.BytesIO(file.read(f"{archive.stem}/data/train-00000.parquet")))) == 7
    user.press(Keys.ESCAPE)
    user.click("#show-export")
    assert ("Exported to" in user.read("#export-form"), bool(user.read("#download"))) == (False, True)


def test_the_viewer_keeps_its_place_and_messages_do_not_linger(user, project):
    user.open(f"{GALLERY}?open={DOGS[3]}&open_drop=t2i-0000")  # The overview has such links.
    assert (user.record, user.read("#position")) == (DOGS[3], "9 of 12")
    user.press(Keys.LEFT, "r")
    assert (user.record, user.read("#toast")) == (DOGS[3], f"Saved: reject {DOGS[2]}.")
    user.press("u")
    assert "Redo" in user.read("#viewer .history")
    user.press(Keys.LEFT)
    assert (user.record, user.read("#toast")) == (DOGS[1], None)
    user.press(Keys.RIGHT, "k")  # This overrules the rejection, which can then not be redone.
    assert "Redo" not in user.read("#viewer .history")

    assert not user.ask("shortcuts.open")
    user.press("?")
    assert "Undo and redo" in user.read("#shortcuts[open]")
    user.press(Keys.ESCAPE)
    assert (user.ask("shortcuts.open"), user.record) == (False, DOGS[3])
    assert all(word in user.read(".data-terms") for word in ("t2i (text-to-image)", "drop"))

    user.open("/thresholds/t2i/filtered?saved=1")
    assert (bool(user.read("[data-until-input]")), user.ask("location.search")) == (True, "")
    user.browser.find_element("id", "min_side").send_keys("0")
    assert user.read("[data-until-input]") is None


def test_typing_during_a_save_is_neither_lost_nor_a_conflict(user, project, monkeypatch):
    may_answer, add = threading.Event(), MatchedCorrections.add
    monkeypatch.setattr(MatchedCorrections, "add", lambda *given: may_answer.wait(60) and add(*given))
    user.open(f"{GALLERY}?open={CATS[0]}")
    user.press("e", " one")
    user.browser.find_element("id", "save-text").click()
    user.browser.find_element("css selector", "textarea").send_keys(" two")
    may_answer.set()
    user.settle()
    assert user.read("textarea") == "a cat among cattle one"  # This is the saved text.
    user.press(" three", Keys.ENTER)
    assert (user.read("textarea"), len(list_actions(project))) == ("a cat among cattle one two three", 2)

    may_answer.clear()
    monkeypatch.setattr(
        "nextscale.pipelines.pages.data.thresholds.adopt_recipe", lambda *_: may_answer.wait(60)
    )
    user.open("/thresholds/t2i/filtered")
    user.browser.find_element("id", "min_side").send_keys(Keys.END, "0")
    assert not user.ask("limits.inert")
    user.ask("limits.requestSubmit(limits.appendChild(document.createElement('button')))")
    user.press("0")
    assert (user.ask("limits.inert"), user.ask("min_side.value")) == (True, "480")
    may_answer.set()
    sees(user.browser, ["Saved to the home's recipe"])
    assert not user.ask("limits.inert")


def test_all_surfaces_keep_the_latest_counts_after_a_change_of_settings(project, capsys):
    before = project.datasets()
    assert (before["t2i"]["kept"], before["t2i"]["rejected"], before["t2i"]["is_built"]) == (10, 2, True)
    with visit(project.home) as visitor:
        visitor.post("/thresholds/t2i/filtered", data={"min_side": 30}, follow_redirects=False)
        shown = {family: asdict(one) for family, one in visitor.site.home.look().dataset_counts.items()}
    assert shown == nextscale.Project(home=project.home).datasets()
    assert shown == before | {"t2i": before["t2i"] | {"is_built": False}}
    app(["status", "--home", project.home], standalone_mode=False)
    assert "dataset t2i (t2i/captioned, not up to date): 10 kept, 2 rejected" in capsys.readouterr().out


def test_an_open_record_leads_to_its_page_in_any_order(project, monkeypatch):
    with visit(project.home) as visitor:
        views = [{}, {"sort": "-sharpness"}, {"like": DOGS[1]}, {"words": "dog", "status": "kept"}]
        orders = [visitor.sources(GALLERY, **view) for view in views]
        monkeypatch.setattr("nextscale.pipelines.pages.data.gallery.PAGE", 2)
        for view, names in zip(views, orders, strict=True):
            assert visitor.sources(GALLERY, open=names[3], **view) == names[2:4]
        assert visitor.sources(GALLERY, open=CATS[0], topic="dogs") == DOGS[:2]


def test_a_dataset_that_is_too_large_to_join_says_so(project, monkeypatch):
    with visit(project.home) as visitor:
        assert "too large" not in visitor.read("/data/edit/mixed", sort="ssim")
    monkeypatch.setattr("nextscale.pipelines.pages.common.snapshot.MOST_RECORDS", 6)
    with visit(project.home) as visitor:
        assert "too large to show with its scores" in visitor.read("/data/edit/mixed")
        assert len(visitor.sources("/data/edit/mixed")) == 3


def test_a_download_is_only_a_small_export_without_forgotten_records(project, tmp_path, monkeypatch):
    (secret := tmp_path / "secret").mkdir()
    (secret / "README.md").write_text("secret")
    with visit(project.home) as visitor:
        folder = reserve_export(visitor.site, "t2i")
        url = f"/dataset/t2i/download/{folder.name}"
        assert visitor.get(url).status_code == 404
        project.export_dataset(folder)
        assert len(zipfile.ZipFile(io.BytesIO(visitor.get(url).content)).namelist()) == 10 + 2

        (linked := folder.with_name("t2i-20000101-000000")).symlink_to(secret)
        shutil.copy(f"{folder}.takedowns.txt", f"{linked}.takedowns.txt")
        for name in (
            linked.name,
            "%2e%2e",
            "..%2F..%2Fsecret",
            f"{folder.name}%2FREADME.md",
            f"{folder.name}%0A",
        ):
            assert visitor.get(f"/dataset/t2i/download/{name}").status_code == 404, name
        for target in (secret, secret / "README.md"):
            (folder / "images/link").symlink_to(target)
            assert "contains a link" in visitor.get(url).text
            (folder / "images/link").unlink()

        with monkeypatch.context() as patch:
            patch.setattr("nextscale.pipelines.pages.data.dataset_download.MAX_MEGABYTES", 0)
            for page in (visitor.get(url).text, visitor.read("/dataset/t2i")):
                assert ("over the download limit" in page, url in page) == (True, False)
        with visit(project.home, read_only=True) as shared:
            assert shared.get(url).status_code == 404
            assert "Export…" not in shared.read(GALLERY)

        assert visitor.get(url).status_code == 200
        row = project.catalogue("t2i/scored").to_pylist()[0]
        gone = Forgotten(sample_id=f"{row['sample_id']:016x}", family="t2i", records=(row["source"],))
        add_forgotten(project.home, [gone])
        refused = visitor.get(url)
        assert (refused.status_code, "Export again" in refused.text) == (409, True)
        assert url not in visitor.read("/dataset/t2i")


@pytest.mark.parametrize("size", [(854, 480), (97, 129)])
def test_a_clip_states_the_colour_matrix_that_it_is_encoded_with(size):
    colour = (30, 200, 40)
    data = _encode([Frame(step / 10, np.full((*size, 3), colour, np.uint8)) for step in range(3)], 0)
    with av.open(io.BytesIO(data)) as file:
        frame = next(file.decode(video=0))
    assert frame.colorspace == 1  # BT.709
    luma = 16 + 219 * np.dot(colour, (0.2126, 0.7152, 0.0722)) / 255  # With BT.601, it would be 15 lower.
    assert frame.to_ndarray()[10, 10] == pytest.approx(luma, abs=2)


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
        visitor.site.commands.queue.submit([QueueEntry(action="build", target="t2i/corrected")])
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
