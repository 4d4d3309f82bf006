"""A takedown follows each file of a record, and a correction follows the text that it has replaced."""

import io
import json
from dataclasses import replace

import pyarrow.parquet as pq
import pytest
from PIL import Image, ImageOps
from typer.testing import CliRunner
from web_pages import make_image, make_text, write_files

import nextscale
from nextscale.assets.lineage.returned_records import describe_returned_records
from nextscale.infra.errors import UserError
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.usefixtures("ray_session")


def call(home, *arguments):
    result = CliRunner().invoke(app, [*map(str, arguments), "--home", str(home)], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def curate(home, family, source, select):
    settings = ["sources.t2i=null", "replay.share=0", f"sources.{family}={source}"]
    call(home, "run", "--recipe", "finetune", "--select", select, *(f"--set={one}" for one in settings))
    return nextscale.Project(home=str(home))


def read_documents(home, key):
    (place,) = (one for one in resume(str(home)).places() if one.asset.key == key)
    tars = (CuratedTar(place.folder, path) for path in place.manifest.paths(".tar"))
    return {one.metadata["source"]: one for tar in tars for one in tar.iter_documents()}


def alter(seed, change=lambda image: image, kind="PNG"):
    buffer = io.BytesIO()
    change(Image.open(io.BytesIO(make_image(seed)))).save(buffer, kind)
    return buffer.getvalue()


def test_pages(tmp_path):
    site, home = tmp_path / "site", tmp_path / "home"
    pages = {f"{n}.md": f"![]({n}.png)\n\n{make_text(n)}\n\n![](shared.png)" for n in range(7)}
    pages["3.md"] = f"# An old title\n\n{pages['3.md']}"
    write_files(site, pages | {f"{n}.png": n for n in range(7)} | {"shared.png": 50})
    project = curate(home, "web", f"{{uri: {site}}}", "web/interleaved")
    call(home, "forget", "0.md", "1.md", "4.md", site / "5.png", "--yes")
    project.correct([{"record": f"{n}.md#piece=1", "text": "Better."} for n in (2, 3)], "web")
    with pytest.raises(UserError, match=r"6\.md#piece=1"):
        project.correct([{"record": "6.md", "text": "Better."}], "web")

    (site / "4.md").unlink()
    changes = {
        "0.md": f"{make_text(20)}\n\n![](20.png)",  # Only the name is left.
        "1.png": alter(1, kind="JPEG"),
        "moved.md": f"{make_text(4)} More.\n\n![](copy.jpg)",
        "5.md": f"{make_text(5)}\n\n![](25.png)",  # The page has lost the image that was taken down.
        "new.md": f"![](26.png){make_text(26)}\n\n![](shared.png)",
        "2.md": f"# A new title\n\n{pages['2.md']}",
        "3.md": pages["3.md"].removeprefix("# An old title"),
    }
    write_files(site, changes | {"copy.jpg": alter(4, kind="JPEG"), "20.png": 20, "25.png": 25, "26.png": 26})
    output = call(home, "run", "--select", "web/corrected")
    texts = {
        name.removesuffix("#piece=1"): [one.text for one in document.segments if hasattr(one, "text")]
        for name, document in read_documents(home, "web/corrected").items()
    }
    assert texts.keys() == {"2.md", "3.md", "5.md", "6.md", "new.md"}
    assert (texts["2.md"], texts["3.md"]) == (["# A new title", "Better."], [make_text(3)])
    assert "have a file of a forgotten record: 3, such as 0.md, 1.md, moved.md" in output
    assert "no longer in them: 1, such as 3.md#piece=1" in output


def test_edits(tmp_path):
    pairs, home = tmp_path / "pairs", tmp_path / "home"

    def write_edit(name, before, after):
        files = {f"in/{name}.png": before, f"out/{name}.png": after, f"out/{name}.txt": "Make it like this."}
        write_files(pairs, files)

    for seed in range(6):
        write_edit(seed, seed, alter(seed, ImageOps.invert))
    write_edit("sibling", 2, alter(2, ImageOps.solarize))
    project = curate(home, "edit", f"{{kind: pairs, uri: {pairs}, inputs: in, outputs: out}}", "edit/mixed")
    assert "out/3.png" in call(home, "trace", pairs / "out/3.txt")
    call(home, "forget", "out/0.png", "out/1.png", "out/2.png", pairs / "in/3.png", "--yes")
    project.correct([{"record": "in/4.png", "task": "style"}], "edit")

    write_edit(0, alter(0, kind="JPEG"), alter(0, ImageOps.solarize))
    write_edit("next", alter(1, ImageOps.invert), alter(1, ImageOps.solarize))
    project.run("edit/corrected")
    tasks = {name: one.metadata["task"] for name, one in read_documents(home, "edit/corrected").items()}
    assert tasks == {"out/4.png": "style", "out/5.png": "other", "out/sibling.png": "other"}


def test_status_finds_a_record_that_an_earlier_release_let_back_in(tmp_path):
    site, home = tmp_path / "site", tmp_path / "home"
    write_files(
        site, {f"{n}.md": f"{make_text(n)} ![]({n}.png)" for n in range(2)} | {"0.png": 0, "1.png": 1}
    )
    project = curate(home, "web", f"{{uri: {site}}}", "web/scored")
    call(home, "forget", "0.md", "--yes")
    # Release 0.6.0 stored no files and no names.
    table = pq.read_table(signatures := home / "forgotten-images.parquet")
    empty = table.from_pylist([row | {"files": [], "names": []} for row in table.to_pylist()], table.schema)
    pq.write_table(empty, signatures)
    write_files(site, {"0.md": f"{make_text(0)} ![](0.png) ![](2.png)", "2.png": 2})
    project.run("web/scored")
    pq.write_table(table.drop_columns(["files", "names"]), signatures)

    def describe():
        places = resume(str(home)).places()
        return describe_returned_records(str(home), [replace(one, older="1") for one in places])

    (line,) = describe()
    assert "should have stayed forgotten: 1, such as 0.md" in line
    call(home, *line.partition("Run: nextscale ")[2].split()[:2], "--yes")
    assert describe() == []
    assert "takedown_warnings" not in json.loads(call(home, "status", "--json"))


def test_a_mirror_image_that_arrives_after_the_takedown_stays_out(tmp_path):
    photos, home = tmp_path / "photos", tmp_path / "home"
    write_files(photos, {f"{n}.png": n for n in range(3)})
    source = ["--set", f"sources.t2i.uri={photos}", "--set", "curation.t2i.captions.fallback=a photo"]
    call(home, "run", "--recipe", "finetune", "--select", "t2i/captioned", *source)
    call(home, "forget", "0.png", "--purge", "--yes")
    (photos / "0.png").unlink()
    write_files(photos, {f"mirror-{n}.jpg": alter(n, ImageOps.mirror, "JPEG") for n in (0, 9)})
    call(home, "run", "--select", "t2i/captioned")
    assert read_documents(home, "t2i/captioned").keys() == {"1.png", "2.png", "mirror-9.jpg"}
