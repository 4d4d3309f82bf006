"""Icons and logos are dropped, copies of pages are rejected, and long pages are cut without loss."""

from itertools import accumulate

import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st
from web_pages import make_image, make_text, read_folder, write_files

from nextscale.jobs.curate.web.cut import cut_page
from nextscale.jobs.curate.web.decisions import decide
from nextscale.jobs.curate.web.score import SCHEMA, measure_page
from nextscale.jobs.curate.web.settings import PageFilterSettings, PageLimits, WebCuration


def curate(folder, files, **settings):
    """Return each page's reason, followed by the reasons of its images."""
    rows = [measure_page(page, 10**7) for page in read_folder(write_files(folder, files))]
    table = pa.Table.from_pylist([row for row in rows if not row["reason"]], SCHEMA)
    pages, images = decide(table, PageFilterSettings(**dict(WebCuration(**settings))))
    pairs = zip(pages.to_pylist(), images, strict=True)
    return {page["source"]: [page["reason"], *(one["reason"] for one in own)] for page, own in pairs}


def test_a_page_outlives_its_bad_images(tmp_path):
    files = {"ok.png": 1, "i.png": make_image(2, (32, 32)), "w.png": make_image(3, (728, 90))}
    files |= {"b.svg": '<?xml version="1.0"?>\n<svg/>', "cut.png": make_image(4)[:99]}
    page = make_text(0) + "".join(f"![]({name})" for name in (*files, "gone.png", "ok.png"))
    found = curate(
        tmp_path,
        files
        | {
            "p.md": f"{page}<img src=ok.png width=20>",
            "q.md": f"{make_text(1)}![](i.png)",
            "r.md": "Hi ![](ok.png)",
        },
    )
    assert found["p.md"].pop(5) is not None
    assert found == {
        "p.md": [None, None, "icon", "aspect", "svg", "no_file", "repeated", "icon"],
        "q.md": ["no_image", "icon"],
        "r.md": ["short", None],
    }


def test_a_logo_is_dropped_in_any_size_but_a_shared_figure_is_not(tmp_path):
    files = {f"logo{n}.png": make_image(99, (96 * (n + 1),) * 2) for n in range(3)} | {"shared.png": 98}
    for n in range(8):
        logo, shared = (f"![](logo{n}.png)", "![](shared.png)") if n < 3 else ("", "")
        files |= {f"{n}.md": f"{logo}{make_text(n)}{shared}![]({n}.png){make_text(n + 50)}", f"{n}.png": n}
    assert curate(tmp_path, files)["0.md"] == [None, "recurring", None, None]
    assert curate(tmp_path, files, images={"max_pages": 2})["0.md"] == [None, "recurring", "recurring", None]
    assert curate(tmp_path, files, images={"max_pages": None})["0.md"] == [None] * 4


def test_the_fullest_copy_of_a_page_stays_with_its_images(tmp_path):
    text, both = make_text(0, 200), "![](1.png)![](2.png)"
    pages = {"a.md": f"{text}![](1.png)![](gone.png)", "b.md": text + both, "c.md": text + both}
    pages |= {"d.html": f"{text} Mirrored.<img src=1.png><img src=2.png>", "e.md": f"{text}![](3.png)"}
    found = curate(tmp_path, pages | {f"{n}.png": n for n in (1, 2, 3)})
    assert [one[0] for one in found.values()] == [
        "near_duplicate",
        None,
        "exact_duplicate",
        "near_duplicate",
        None,
    ]
    assert found["b.md"] == [None] * 3


def test_a_drop_without_images_or_without_readable_pages(tmp_path):
    assert curate(tmp_path, {"a.md": b"\0\1\2\xff"}) == {}
    assert curate(tmp_path, {"a.md": ""}) == {"a.md": ["no_image"]}


GAPS = st.lists(st.sampled_from(["word ", "茶" * 30, ". ", "\n\n", "\n\n# Title\n\n", "Figure 1", "x" * 70]))


@given(st.lists(GAPS.map("".join).map(str.encode), min_size=1), st.integers(1, 5), st.integers(64, 300))
def test_pieces_are_within_the_limits_and_add_up_to_the_page(gaps, images, size):
    text, offsets = b"".join(gaps), list(accumulate(map(len, gaps[:-1])))
    pieces = list(cut_page(text, offsets, PageLimits(max_images=images, max_text_bytes=size)))
    assert "".join(text[one.start : one.end].decode() for one in pieces) == text.decode()
    assert [number for one in pieces for number in one.images] == list(range(len(offsets)))
    for one in pieces:
        assert one.end - one.start <= size
        assert len(one.images) <= images
        assert all(one.start <= offsets[number] <= one.end for number in one.images)


def test_an_image_stays_with_its_heading_its_introduction_and_its_caption():
    gaps = [b"Boil:", b"\n\nPour:", b"\n\nFigure 2. A cup", b"\n\nIt is hot.\n\n# Serve\n\nStir.\n\nDrink:"]
    text = b"".join(gaps)
    pieces = cut_page(text, list(accumulate(map(len, gaps))), PageLimits(max_images=1))
    assert [text[one.start : one.end].strip() for one in pieces] == [
        b"Boil:",
        b"Pour:\n\nFigure 2. A cup",
        b"It is hot.",
        b"# Serve\n\nStir.\n\nDrink:",
    ]
