"""A folder of pages is curated, corrected, edited, forgotten, exported and shown."""

import pyarrow.parquet as pq
import pytest
from fastapi.testclient import TestClient
from typer.testing import CliRunner
from web_pages import make_image, make_text, write_files

import nextscale
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume

SCRIPT = "<script>alert(1)</script>"
PAGES = {"long": (1, 2, 3, 4, 5), "dull": (6,), "stolen": (7,), "short": (8,), "code": (9,)}


def write_site(folder):
    pages = {
        f"{name}.md": "![](logo.png)" + "".join(f"{make_text(n)}\n\n![]({n}.png)\n\n" for n in seeds)
        for name, seeds in PAGES.items()
    }
    pages |= {
        "short.md": "Hi ![](8.png)",
        "code.md": f"![](logo.png)`{SCRIPT}` {make_text(9)} ann@example.org ![](9.png)",
    }
    return write_files(folder, pages | {"logo.png": 99} | {f"{n}.png": n for n in range(1, 10)})


@pytest.mark.usefixtures("ray_session")
def test_pages_from_their_folder_to_an_export(tmp_path):
    site, home = write_site(tmp_path / "site"), str(tmp_path / "home")

    def call(*arguments):
        result = CliRunner().invoke(app, [*map(str, arguments), "--home", home], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.output

    call("run", site, "--fit", 128, "--set", "curation.redact={}", "--select", "web/interleaved")
    project = nextscale.Project(home=home)
    corrections = [
        {"record": "dull.md#piece=1", "action": "reject"},
        {"record": "short.md", "action": "keep"},
    ]
    project.correct([*corrections, {"record": "long.md#piece=2", "segment": "1", "text": "Fixed"}], "web")
    assert "long.md#piece=2" in call("trace", "long.md")
    call("forget", site / "7.png", "--yes")
    # The corrections must survive an edit of a page's text, and of an image in another piece.
    write_files(site, {"dull.md": f"![](logo.png){make_text(60)}![](6.png)", "1.png": 61})
    project.run("web/corrected")

    call("export-dataset", "--family", "web", "--format", "parquet", "-o", tmp_path / "out")
    rows = {row["source"]: row for row in pq.read_table(tmp_path / "out/data").to_pylist()}
    assert rows.keys() == {"long.md#piece=1", "long.md#piece=2", "short.md#piece=1", "code.md#piece=1"}
    assert [one["bytes"] for one in rows["long.md#piece=1"]["images"][1::2]] == [*map(make_image, (61, 2, 3))]
    assert rows["long.md#piece=2"]["texts"] == [make_text(4), None, "Fixed", None]
    assert "ann@" not in rows["code.md#piece=1"]["texts"][0]

    with resume(home).open_instance() as instance, open_site(home, instance) as pages:
        client, record = TestClient(create_app(pages)), {"source": "code.md#piece=1", "drop": "web-0000"}
        for path, query in {"/data": {"family": "web"}, "/record/web/corrected": record}.items():
            page = client.get(path, params=query).raise_for_status().text
            assert "&lt;script&gt;alert(1)" in page
            assert SCRIPT not in page


@pytest.mark.integration
def test_the_warning_about_missing_images_counts_damaged_images_in_its_total(tmp_path):
    page = f"{make_text(1)} ![](fine.png) ![](damaged.png) ![](gone.png)"
    site = write_files(tmp_path / "site", {"a.md": page, "fine.png": 1, "damaged.png": make_image(2)[:80]})
    arguments = ["run", str(site), "--family=web", "--fit=128", "--select=web/scored"]
    result = CliRunner().invoke(app, [*arguments, f"--home={tmp_path}/home"], catch_exceptions=False)
    assert "1 of 3 images are missing" in result.output
