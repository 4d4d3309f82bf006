"""A page's text is what a reader sees: its main content, with the meaning of its formulas and tables."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from web_pages import format_page, make_image, make_text, read_folder, write_files

from nextscale.jobs.ingest.sources.pages.parse import parse_page

KATEX = (
    '<span class="katex"><span class="katex-mathml"><math><semantics><mfrac><mn>3</mn><mn>4</mn></mfrac>'
    r'<annotation encoding="application/x-tex">\frac{3}{4}</annotation></semantics></math></span>'
    '<span class="katex-html" aria-hidden="true"><span>4</span><span>3</span></span></span>'
)
WIKIPEDIA = (
    '<span><span style="display: none"><math alttext="x^2"><msup><mi>x</mi><mn>2</mn></msup></math></span>'
    '<img class="mwe-math-fallback-image-inline" aria-hidden="true" alt="x^2" src="a.png"></span>'
)
HTML = {
    "10<sup>3</sup> g of H<sub>2</sub>O, 2<sup>n+1</sup> times": "10^3 g of H_2O, 2^{n+1} times",
    "The 1<sup>st</sup> kite<sup><a href=#n>4</a></sup> of Acme<sup>®</sup>": "The 1st kite of Acme®",
    f"Cut {KATEX} off": r"Cut $\frac{3}{4}$ off",
    f"Take {WIKIPEDIA} now": "Take $x^2$ now",
    "Take <math><mfrac><mn>3</mn><mn>4</mn></mfrac></math> or <math><mi>x</mi></math>": "Take or x",
    'So <script type="math/tex">a<b</script>': "So $a<b$",
    "Now <del>40</del><ins>25</ins>, <s>was 50</s>": "Now ~~40~~25, ~~was 50~~",
    "<ruby>凧<rp>(</rp><rt>たこ</rt><rp>)</rp></ruby>": "凧(たこ)",
    "<table><tr><td><td>b<td>c<tr><td rowspan=2>1<td><td><p>3<tr><td>5<tr><td colspan=2>7<td>9</table>": (
        "| b | c\n1 | | 3\n| 5\n7 | | 9"
    ),
    "<button><div>Menu</button><p>Seen": "Seen",
    'A {% include x.html img="a.png" %} {{ user }} <code>{{ kept }}</code>': "A[a.png] {{ kept }}",
}
MARKDOWN = {
    "| kite | spars | tails |\n|---|---|---|\n| sled | | 2 |": "kite | spars | tails\nsled | | 2",
    "Buy %% private\n\n```\ncode\n```\n%% more": "Buy more",
    "Buy {% comment %} private {% endcomment %}more {/* private */}{# private #}": "Buy more",
    "Buy\n\n% private\n\n{%- comment -%} never closed": "Buy",
    "<aside>\nNever near wires.\n\n![](a.png)\n\n</aside>": "Never near wires.[a.png]",
    '<figure markdown="span">\n  ![A](a.png){ width="300" }\n  <figcaption>Sail</figcaption>\n</figure>': (
        "[a.png]Sail"
    ),
    ":::{figure} a.png\n:width: 300px\n\nThe *sail*\n:::": "[a.png]The sail",
    ":::tip Wind\nWait for it.\n:::": "Wind\n\nWait for it.",
    ':::image type="content" source="a.png" alt-text="b.png":::\n\nNext': "[a.png]Next",
    "```{toctree}\nknots\n```\n\n```{note}\nSee {ref}`the loops <loops>`.\n```": "See the loops.",
    "{% asset_img a.png The sail %}{% include image.html img='deep.png' %}": "[a.png][img/deep.png]",
    '{{< figure\n  src="a.png"\n  caption="Before gluing"\n>}}': "[a.png]Before gluing",
    "{{% notice %}}Careful{{% /notice %}} {{< youtube x1 >}}": "Careful",
    "{% highlight py %}\nif x:\n\n  y = {{1}}\n{% endhighlight %}": "if x:\n\n  y = {{1}}",
    "{% raw %}Write {{ name }}{% endraw %}, or `{{ name }}`": "Write {{ name }}, or {{ name }}",
    'See [[Knots#Loops|loops]], [[Kites]] and [this]({{< ref "k.md" >}}).': "See loops, Kites and this.",
    "> [!warning] Wind\n> Wait ![[Other note]]": "Wind Wait",
    "import sail from './a.png';\n\n<Zoom src={sail} onClick={() => go({a: 1})} />": "[a.png]",
    "<img src={require('./a.png').default} />\n\n<img src=\"a.png\" style={{width: '50%'}} />": "[a.png]" * 2,
    r"$\mathbf{x}_1+y_{2} \in \{a*b*c\}^{{2}}$": r"$\mathbf{x}_1+y_{2} \in \{a*b*c\}^{{2}}$",
    "From $5 to *about* $10, 50% of {a, b} and x[[1]]": "From $5 to about $10, 50% of {a, b} and x[[1]]",
    "$10-$25 is **cheap**, S$15 vs S$25\n\n```\necho $A {% x %} $B\n```": (
        "$10-$25 is cheap, S$15 vs S$25\n\necho $A {% x %} $B"
    ),
    "A fact[^1].\n\n[^1]: Its source": "A fact.\n\n1. Its source",
    "![](.gitbook/assets/b.png)![](.git/notes.txt)![](.link/a.png)": "[.gitbook/assets/b.png]"
    + "[no_file]" * 2,
}


@pytest.mark.parametrize(("name", "cases"), [("p.md", MARKDOWN), ("p.html", HTML)])
def test_a_passage_keeps_its_meaning(tmp_path, name, cases):
    images = {"a.png": 1, "img/deep.png": 2, ".gitbook/assets/b.png": 3, ".git/notes.txt": 4}
    site = write_files(tmp_path / "site", images | {f"{n:02d}{name}": page for n, page in enumerate(cases)})
    (site / ".link").symlink_to(write_files(tmp_path / "outside", {"a.png": 5}))
    assert dict(zip(cases, map(format_page, read_folder(site)), strict=True)) == cases


def test_dropped_markup_is_named():
    page = b"---\ntitle: a: b\n---\n%% x %% {{< youtube x >}} {% if a %}{% endif %} {% img a.png %} <Chart/>"
    names = ("comment", "youtube", "if", "Chart", "invalid front matter")
    assert parse_page("p.md", page).record.dropped_markup == names


@pytest.mark.parametrize(
    "header",
    [
        "+++\ntitle = 'Herons'\nlicense = 'mit' # checked\n[[resources]]\ntitle = 'Photo 1'\n+++",
        "---\ntitle: >\n  Herons\nlicense: mit # checked\ncover:\n  title: Photo 1\n---",
    ],
)
def test_front_matter_is_parsed(header):
    record = parse_page("p.md", f"{header}\nText".encode()).record
    assert (json.loads(record.metadata), record.text) == (
        {"title": "Herons", "license": "mit"},
        "# Herons\n\nText",
    )


def test_only_the_main_content_of_a_page_is_kept(tmp_path):
    first, second, other = (make_text(seed, 60) for seed in range(3))
    links = "".join(f"<li><a href={n}.html>All about {make_text(10 + n, 3)}</a>" for n in range(12))
    page = f"""<div class="page page-banner"><nav><img src=logo.png>Home</nav><h1>Kites</h1>
        <div class=entry-content><p>{first}</p><div><img srcset="a.png 2x"></div>
        <h2>Tails</h2><div>{second}</div>
        <figure><a href=b.png><img src=b.png></a><figcaption>A tail</figcaption></figure>
        <div class=related><a href=x><img src=teaser.png>Another kite that you may like</a></div></div>
        <div id=comments><p>{other}</p></div><ul>{links}</ul></div><footer>Legal</footer>"""
    images = dict.fromkeys(("logo.png", "a.png", "b.png", "teaser.png"), 1)
    (found,) = read_folder(write_files(tmp_path, images | {"p.html": page}))
    assert format_page(found) == (
        f"[navigation]# Kites\n\n{first}[a.png]\n\n## Tails\n\n{second}[b.png]\n\nA tail[navigation]"
    )
    assert found.navigation_characters > len(other)


def test_an_image_in_a_short_last_section_is_kept():
    steps = "".join(f"<p>{make_text(seed, 60)}</p>" for seed in range(3))
    page = f"""<div><img src=logo.png></div>
        <div><div>{steps}</div><div><h3>Result</h3><img src=a.png></div></div>
        <div><a href=shop><img src=advert.png></a></div>"""
    slots = parse_page("p.html", page.encode()).record.slots
    assert [slot.name for slot in slots if not slot.problem] == ["a.png"]


def test_a_vault_links_images_by_their_names(tmp_path):
    write_files(tmp_path, {"notes/p.md": "![](Pasted%20a.png)", "attachments/Pasted a.png": 1})
    assert format_page(read_folder(tmp_path)[0]) == "[no_file]"
    write_files(tmp_path, {".obsidian/app.json": "{}"})
    assert read_folder(tmp_path)[0].images == (make_image(1),)


@pytest.mark.parametrize(
    ("markup", "expected"),
    [
        ("<table><tr><td>Mon<td><ul><li>10 to 8</ul><tr><td>Tue<td><ul><li>Closed</ul></table>", "10 to 8"),
        ("<table><tr><td><img src=a.png><td><p>Once upon a time there was a kite.</table>", "[a.png]"),
        ("<ul><li>The first point of the argument<li>The second point</ul>", "- The second point"),
        ("<p><i>see text</i> </p>", "see text"),
        ("<section><span><img data-src=a.png></span></section>", "[a.png]"),
    ],
)
def test_lists_tables_and_images_between_paragraphs_stay(tmp_path, markup, expected):
    page = f"<body><p>{make_text(0, 60)}</p>{markup}<p>{make_text(1, 60)}</p>"
    assert expected in format_page(read_folder(write_files(tmp_path, {"p.html": page, "a.png": 1}))[0])


def test_the_largest_source_of_a_picture_comes_first():
    page = b'<picture><source srcset="http://a.invalid/big.jpg 1600w"><img src="http://a.invalid/a.jpg">'
    assert parse_page("p.html", page).choices[0][0].endswith("big.jpg")


PIECES = [
    *(one for page in (*HTML, *MARKDOWN) for one in page.replace("><", "> <").split(" ")),
    *("\n", "\n\n", "\x01", "&#1;", "&#xFFFE;", "<sup>", "<math alttext='\x02'>", "<td>", make_text(0)),
]


@settings(max_examples=150, derandomize=True, deadline=None)
@given(st.lists(st.sampled_from(PIECES), max_size=25), st.sampled_from(["p.md", "p.html"]))
def test_any_mixture_of_markup_gives_a_page(pieces, name):
    draft = parse_page(name, " ".join(pieces).encode())
    assert draft.record.reason is None
    assert all(slot.offset <= len(draft.record.text) for slot in draft.record.slots)
