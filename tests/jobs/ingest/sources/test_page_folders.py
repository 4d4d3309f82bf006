"""Markdown and HTML pages are read as people write and save them, and their folders are recognised."""

import base64

import pytest
from web_pages import format_page, make_image, make_text, read_folder, write_files

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import PageFolderSource
from nextscale.jobs.ingest.sources.survey import reading

DATA = f"data:image/png;base64,{base64.b64encode(make_image(1)).decode()}"
IMAGES = {"a.png": 1, "img/b c.png": 2, "static/s/d.png": 3, "cafe\u0301.png": 4}
IMAGES |= {"big.png": make_image(1, (600, 600))}

MARKDOWN = {
    "---\r\ntitle: 'Tea: how'\r\ntags:\r\n- x\r\n---\r\nBoil ![](a.png) it": "# Tea: how\n\nBoil[a.png] it",
    '+++\ntitle = "Tea"\n+++\n<style></style>\n\n# Own\n': "# Own",
    "---\nA rule, no header\n\n---\nx": "A rule, no header\n\nx",
    "A ![x][r] [link](b.md)\n\n[r]: a.png 'title'": "A[a.png] link",
    '<p align="center"><img src="a.png"></p>\n\nB': "[a.png]B",
    "![](img/b%20c.png)![](<img/b c.png>)![](img/b c.png)![](img\\B%20C.PNG)": "[img/b c.png]" * 4,
    "![](/a.png?raw=true)![](./a.png#dark)![](a.png =90x)![](a.png){width=50%}": "[a.png]" * 4,
    "![](/s/d.png)![](/project/s/d.png)![[d.png|300]]": "[static/s/d.png]" * 3,
    '![]({{ site.baseurl }}/a.png)![]({{ "/a.png" | relative_url }})![]({{site.url}}/a.png)': "[a.png]" * 3,
    '{{< figure src="a.png" >}}\n\n```{figure} a.png\n:width: 5\nCaption\n```': "[a.png][a.png]Caption",
    "!!! note\n\n    ![](a.png)": "Note[a.png]",
    "![](caf\u00e9.png)": "[cafe\u0301.png]",
    f"![]({DATA}) ![][r]\n\n[r]: {DATA}\n\nEnd": "[(embedded)][(embedded)]End",
    f'![]({DATA} "a title")': "[(embedded)]",
    "`![](a.png)`<!-- ![](a.png) -->\n```\nif x:\n  ![[a.png]]\n```": "![](a.png)\n\nif x:\n  ![[a.png]]",
    "A <script> tag ![](a.png) stays": "A <script> tag[a.png] stays",
    "| a | b |\n|---|---|\n| 1 | X<br>Y ![](a.png) |": "a | b\n1 | X\nY[a.png]",
    "A ![](gone.png) B ![](d.png) C ![](a.png)": "A[no_file] B[no_file] C[a.png]",
    "": "",
}
HTML = {
    "<title>T</title><script>x()</script><h2>A<a class=headerlink>#</a></h2>b <i>c</i>d": "## A\n\nb cd",
    "<div class=menu><a href=x>Up</a><p>The end tag is missing": "Up\n\nThe end tag is missing",
    "<section id=navigation>Sail</section><p>by the stars at night": "Sail\n\nby the stars at night",
    "Text<p hidden>No<img src=a.png></p>": "Text[navigation]",
    '<img src=a.png srcset="a.png 1x,big.png 2x, gone.png 3x">': "[big.png]",
    "<img src=big.png data-src=a.png>": "[big.png]",
    '<picture><source srcset="big.png 600w"><img src=a.png></picture>x': "[big.png]x",
    f'<img src="{DATA}" data-src=a.png><noscript><img src=a.png></noscript>': "[a.png]",
    "<img><noscript><img src=a.png></noscript><noscript>Enable scripts</noscript>": "[a.png]",
    '<div><img class="_j_lazyload _j_needInitShare" data-src=a.png></div>': "[a.png]",
    "<TABLE><TR><TD><o:p><P></o:p></P></TD><TD><IMG src=a.png>Seen</TD></TR></TABLE><P></P>": "[a.png]Seen",
    "<ol start=3><li><p>A</p><table><tr><td>x<td>y</table><li>B</ol>": "3. A\n\nx | y\n\n4. B",
    '<base href="img/"><img src="b c.png">': "[img/b c.png]",
    "If <img class=math alt='k=1' src=a.png> holds": "If[replaced_by_text] k=1 holds",
    '<?xml version="1.0"?><html><head><script src="x"/></head><body>A</body></html> B': "A B",
    "<html><head><title>T</title><main>No body tag</main>": "No body tag",
    '<meta name=robots content="noai">Text': "noai",
}


@pytest.mark.parametrize(("name", "cases"), [("p.md", MARKDOWN), ("p.html", HTML)])
def test_texts_and_images_keep_their_order(tmp_path, name, cases):
    write_files(tmp_path, IMAGES | {f"{n:02d}{name}": page for n, page in enumerate(cases)})
    assert dict(zip(cases, map(format_page, read_folder(tmp_path)), strict=True)) == cases


@pytest.mark.parametrize(
    ("text", "codec", "label"),
    [
        ("“Café”", "cp1252", "iso-8859-1"),
        ("Un café très chaud", "cp1252", "utf-8"),
        ("Café", "utf-8", "iso-8859-1"),
        ("朱镕基", "gbk", "gb2312"),
        ("お茶①", "cp932", "Shift_JIS"),
        ("お茶", "iso2022_jp", "iso-2022-jp"),
        ("Чай", "utf-16", "rot13"),
    ],
)
def test_legacy_encodings(tmp_path, text, codec, label):
    write_files(tmp_path, {"p.htm": f'<meta charset="{label}"><p>{text}'.encode(codec)})
    assert read_folder(tmp_path)[0].text == text


def test_no_path_leaves_the_folder(tmp_path):
    addresses = [
        "../out.png",
        "%2e%2e/out.png",
        f"file://{tmp_path}/out.png",
        "link.png",
        f"{tmp_path}/out.png",
        "own.png",
    ]
    page = "".join(f"![]({one})" for one in addresses)
    write_files(tmp_path, {"out.png": 1, "out.md": "Secret", "site/in.png": 2, "site/p.md": page})
    for link, target in {"link.png": "out.png", "q.md": "out.md", "own.png": "site/in.png"}.items():
        (tmp_path / "site" / link).symlink_to(tmp_path / target)
    page, linked = read_folder(tmp_path / "site")
    assert format_page(page) == "[bad_path]" * 4 + "[no_file][own.png]"
    assert (page.images, linked.reason) == ((make_image(2),), "bad_path")


def test_a_page_beyond_a_limit_is_refused(tmp_path):
    pages = {
        "a.html": ("<div>" * 50_000, "page_too_deep"),
        "b.html": ("<div>" * 250 + "fine", "fine"),
        "c.md": (">" * 5000 + " x", "page_too_deep"),
        "d.md": (">" * 25 + " fine", "fine"),
        "e.md": ("[" * 50_000, "page_too_large"),
        "f.md": ("word " * 200_000, "page_too_large"),
        "g.html": ("<br>" * 200_000, "page_too_large"),
        "h.html": ("<img src=a.png>" * 2001, "page_too_large"),
        "i.html": (make_image(1), "not_text"),
        "j.html": (f"<p {' '.join(f'a{n}' for n in range(60_000))}>", "page_too_large"),
        "j2.html": ("<div>" * 250 + "<li><a href=x>a</a>" * 30_000, "page_too_deep"),
        "j3.md": (":::note\n" * 20, "page_too_deep"),
        "k.md": ("*a " * 100_000, "page_too_large"),
        "l.md": (f"[r]: {'x' * 10_000}\n\n{'[r] ' * 300}", "page_too_large"),
    }
    write_files(tmp_path, {name: page for name, (page, _) in pages.items()})
    assert list(map(format_page, read_folder(tmp_path))) == [result for _, result in pages.values()]


def test_an_edited_or_added_image_changes_only_the_shard_that_shows_it(tmp_path):
    source = PageFolderSource(uri=str(tmp_path), shard_records=1)
    write_files(tmp_path, {"a.md": "![](a.png)", "b.md": "![](b.png)", "a.png": 1})
    for name, changed in {"a.png": [True, False], "b.png": [False, True], "unused.png": [False] * 2}.items():
        before = list_shards("web", source)
        write_files(tmp_path, {name: make_image(2, (200, 200))})
        assert [old != new for old, new in zip(before, list_shards("web", source), strict=True)] == changed


def test_selection_and_splits(tmp_path):
    pages = {"dev/a.md": "![](../a.png)", "test/b.md": "---\ndraft: true\n---\nB", "validation.md": "C"}
    write_files(tmp_path, pages | {"a.png": 1})
    assert [page.split for page in read_folder(tmp_path)] == [None] * 3
    assert list(map(format_page, read_folder(tmp_path, include="dev/**"))) == ["[a.png]"]
    assert list(map(format_page, read_folder(tmp_path, exclude=["*.png", "test/**"]))) == ["[no_file]", "C"]
    assert [page.source for page in read_folder(tmp_path, where={"draft": "true"}) if page.text] == [
        "test/b.md"
    ]
    write_files(tmp_path, {"train/d.md": "D"})
    assert [page.split for page in read_folder(tmp_path)][:3] == ["validation", "test", "train"]


def make_guides(folder, address, images):
    pages = {f"{folder}{n}.md": f"{make_text(n)} ![]({address}{n}.png)" for n in range(5)}
    return pages | {f"{images}{n}.png": n for n in range(5)}


PHOTOS = {f"photos/{n}.png": n for n in range(12)}
ALL_SHOWN = "".join(f'<img src="{name}">{name}' for name in PHOTOS)
SAVED = {"Tea.html": f"{make_text(0)}<img src='./Tea_files/photo'>", "Tea_files/frame.html": "An advert"}
SAVED |= {"Tea_files/photo": 0} | {f"Tea_files/{n}.png": n for n in range(9)}
FOLDERS = {
    "guides": (make_guides("", "img/", "img/"), ["web"]),
    "site": (make_guides("docs/", "", "docs/") | make_guides("blog/", "/", "static/"), ["web"]),
    "saved page": (SAVED, ["web"]),
    "embedded": ({"a.html": f'{make_text(0)}<img src="{DATA}">'}, ["web"]),
    "readme": (PHOTOS | {"README.md": make_text(0, 200) + ALL_SHOWN}, ["t2i"]),
    "gallery": (PHOTOS | {"index.html": ALL_SHOWN}, ["t2i"]),
    "notes": (PHOTOS | {"docs/notes.md": f"{make_text(0)} ![](../photos/1.png)"}, ["t2i"]),
    "captioned": (make_guides("", "", "") | {f"{n}.txt": "a caption" for n in range(5)}, ["t2i"]),
    "both": (PHOTOS | make_guides("guides/", "", "guides/"), ["t2i", "web"]),
}


@pytest.mark.parametrize("name", FOLDERS)
def test_a_folder_is_recognised(tmp_path, name):
    files, families = FOLDERS[name]
    found = reading.read_folder(str(write_files(tmp_path, files)))
    assert [member.family for member, _ in found.members] == families


def test_the_frames_of_a_saved_page_are_no_pages(tmp_path):
    (page,) = read_folder(write_files(tmp_path, SAVED))
    assert page.images == (make_image(0),)
