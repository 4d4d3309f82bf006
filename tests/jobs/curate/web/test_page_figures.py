"""Where a page is cut, a caption stays with its image, whatever its words are."""

import re
from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st
from web_pages import make_text, read_folder, write_files

from nextscale.jobs.curate.web.cut import cut_page
from nextscale.jobs.curate.web.documents import plan_pieces
from nextscale.jobs.curate.web.score import FIGURES, measure_page
from nextscale.jobs.curate.web.settings import PageLimits

IMAGE = '<img src="{n}.png">'
WORDS = "Der schöne Drachen K{n} fliegt hoch über dem Strand, bei starkem Wind."


def cut(folder, name, markup, count=3, **limits):
    """Return the numbers of the images and of the captions in each piece of a page."""
    parts = [
        markup.replace("IMAGE", IMAGE).replace("WORDS", WORDS).replace("{n}", str(n)) for n in range(count)
    ]
    body = "\n\n".join([f"<p>{make_text(0)}</p>", *parts, f"<p>{make_text(1)}</p>"])
    files = {f"{n}.png": n for n in range(count)} | {"x.png": 9}
    (page,) = read_folder(
        write_files(folder, files | {name: body if "md" in name else f"<article>{body}</article>"})
    )
    row = measure_page(page, 10**7)
    images = [
        one | {"figure": figure} for one, figure in zip(row["image_measures"], row[FIGURES], strict=True)
    ]
    found = []
    for piece in plan_pieces(row["page_text"], images, PageLimits(**{"max_images": 1} | limits)):
        text = row["page_text"][piece["text_start"] :][: piece["text_bytes"]].decode()
        found.append(
            ("".join(one["name"][0] for one in piece["pictures"]), "".join(re.findall(r"K(\d)", text)))
        )
    return [pair for pair in found if any(pair)]


@pytest.mark.parametrize(
    ("name", "markup"),
    [
        ("a.html", '<figure><a href="#">IMAGE</a><figcaption>WORDS</figcaption></figure>'),
        ("a.html", "<figure><figcaption><p>Figure 1: WORDS</p><p>WORDS</p></figcaption>IMAGE</figure>"),
        ("a.html", '<div class="wp-caption">IMAGE<p class="wp-caption-text">WORDS</p></div>'),
        ("a.md", '<div class="figure"><p class="title">Figure 1. WORDS</p><div>IMAGE</div></div>'),
        ("a.md", '<div class="imageblock"><div>IMAGE</div><div class="title">WORDS</div></div>'),
        ("a.md", '<div role="figure">IMAGE<p>WORDS</p></div>'),
        ("a.md", '<p>IMAGE</p><p class="imageCaption">WORDS</p>'),
        ("a.md", '<p align="center">IMAGE<br><sub>WORDS</sub></p>'),
        ("a.md", "![]({n}.png)\n*WORDS*"),
        ("a.md", "![]({n}.png)\n\n_WORDS_"),
        ("a.md", '{{< figure src="{n}.png" caption="WORDS" >}}'),
        ("a.md", ":::{figure} {n}.png\nWORDS\n:::"),
        # Without a figure, a paragraph introduces the image below it.
        ("a.html", "<p>WORDS</p><p>IMAGE</p>"),
        ("a.md", "*WORDS Look:*\n\n![]({n}.png)"),
        ("a.md", "*Next*, WORDS\n\n![]({n}.png)"),
    ],
)
def test_a_caption_is_in_the_piece_of_its_image(tmp_path, name, markup):
    found = cut(tmp_path, name, markup)
    assert [(images, set(captions)) for images, captions in found] == [(n, {n}) for n in "012"]


def test_a_plain_paragraph_below_an_image_is_no_caption(tmp_path):
    assert cut(tmp_path, "a.md", "![]({n}.png)\n\nWORDS") == [("0", ""), ("1", "0"), ("2", "12")]


def test_the_images_of_one_figure_stay_together(tmp_path):
    markup = '<figure>IMAGE<img src="x.png"><figcaption>WORDS</figcaption></figure>'
    assert cut(tmp_path, "a.md", markup, max_images=3) == [("0x", "0"), ("1x", "1"), ("2x", "2")]


@pytest.mark.parametrize("size", range(160, 330, 24))
def test_an_image_moves_on_if_its_caption_does_not_fit(tmp_path, size):
    markup = "<figure>IMAGE<figcaption>WORDS</figcaption></figure>"
    found = cut(tmp_path, "a.md", markup, 5, max_images=5, max_text_bytes=size)
    assert len(found) > 1
    assert all(images == captions for images, captions in found)


GAPS = st.lists(st.sampled_from(["word ", "茶" * 9, ". ", "\n\n", "\n\n# Title\n\n", "Figure 1", "x" * 70]))


@given(st.lists(GAPS.map("".join), min_size=1), st.integers(1, 5), st.integers(64, 300), st.data())
def test_any_figures_keep_the_pieces_whole_and_within_the_limits(gaps, images, size, data):
    whole, places = "".join(gaps), list(accumulate(map(len, gaps[:-1])))
    reach = st.integers(0, 60)

    def locate(place):
        return len(whole[: max(0, place)].encode())

    figures = [(locate(at - data.draw(reach)), locate(at + data.draw(reach))) for at in places]
    text, offsets = whole.encode(), list(map(locate, places))
    pieces = list(cut_page(text, offsets, PageLimits(max_images=images, max_text_bytes=size), figures))
    assert "".join(text[one.start : one.end].decode() for one in pieces) == whole
    assert [number for one in pieces for number in one.images] == list(range(len(offsets)))
    for one in pieces:
        assert 0 <= one.end - one.start <= size
        assert len(one.images) <= images
        assert all(one.start <= offsets[number] <= one.end for number in one.images)
