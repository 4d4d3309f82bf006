"""Convert Markdown to HTML, with the formulas, footnotes and directives of its common dialects."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache
from html import escape

from markdown_it import MarkdownIt
from markdown_it.token import Token
from mdit_py_plugins.admon import admon_plugin
from mdit_py_plugins.amsmath import amsmath_plugin
from mdit_py_plugins.colon_fence import colon_fence_plugin
from mdit_py_plugins.deflist import deflist_plugin
from mdit_py_plugins.dollarmath import dollarmath_plugin
from mdit_py_plugins.footnote import footnote_plugin
from mdit_py_plugins.myst_blocks import myst_block_plugin
from mdit_py_plugins.myst_role import myst_role_plugin

from nextscale.jobs.ingest.sources.pages.drafts import MAX_TEXT_CHARACTERS, require_at_most
from nextscale.jobs.ingest.sources.pages.front_matter import split_front_matter
from nextscale.jobs.ingest.sources.pages.site_markup import Converted, MarkupRemover

MAX_DEPTH = 30
"""The maximum nesting of quotes, lists and list items. The parser would drop deeper text without an error."""
MAX_DIRECTIVE_DEPTH = 8
"""The maximum nesting of directives. The content of each is parsed again."""
MAX_BRACKETS = 10_000
"""The maximum number of `[` and `<` in a page. Each can make the parser search far ahead."""
MAX_MARKS = 50_000
"""The maximum number of line breaks and other characters at which the parser has work to do."""

_INDENTS_CONTENT = re.compile(r'^=== "|^<[A-Z][a-z]|^<\w+ [^<>\n]*\bmarkdown\b', re.MULTILINE)
"""The pattern of MkDocs' tabs and MDX's components, whose indented content is not code."""
_RAW_TEXT_TAG = re.compile(r"<(script|style|title|textarea|iframe|xmp|plaintext|noembed|noframes)\b", re.I)
_HAS_MARKDOWN = re.compile(r"\]\(|\*\*\w|^ *(#+|[-*]) \S|`\w", re.MULTILINE)
_IS_LITERAL = re.compile(r"<(?:pre|script|style|!--)", re.IGNORECASE)
_UNTOUCHED = ("fence", "colon_fence", "code_block", "math_block", "math_block_label", "amsmath")
_DIRECTIVE = re.compile(r"\s*\{?([\w:-]*)[^\s\[{}]*\}?\s*(.*)")
_ONE_LINE_DIRECTIVE = re.compile(r"(?<![^\s]):::(?=[a-z][^\n]{0,1000}::: *$)", re.MULTILINE)
"""The start of a directive that also ends on its line, as on Microsoft Learn. It must not open a fence."""
_OPTIONS = re.compile(r"\A\n?(?:---\n(?s:.*?)^---$|(?:[ \t]*:[\w-]+:.*\n?)+)", re.MULTILINE)
_CODE = re.compile(r"code(-block|-cell)?|sourcecode|math|r|python|julia|bash|sql")
"""The pattern of the directives whose content is displayed as it is written."""
_PROSE = re.compile(
    r"admonition|attention|caution|danger|error|hint|important|note|seealso|tip|warning"
    r"|(sub)?figure(-md)?|image|(list-)?table|card|dropdown|epigraph|grid.*|margin|sidebar|tab-.*|topic"
)
"""The pattern of MyST's directives whose content is Markdown. Others hold diagrams or lists of files."""


def render_markdown(text: str) -> Converted:
    """Convert a Markdown page to HTML.

    Raises:
        PageError: the page is too large, or nested too deeply.
    """
    require_at_most(len(text), MAX_TEXT_CHARACTERS, "characters of Markdown")
    require_at_most(text.count("[") + text.count("<"), MAX_BRACKETS, "opening brackets")
    require_at_most(sum(map(text.count, "\n*_`~!{&\\$")), MAX_MARKS, "lines and marks of Markdown")
    text, fields = split_front_matter(text.replace("\r\n", "\n").replace("\r", "\n"))
    text = _ONE_LINE_DIRECTIVE.sub("::", text)
    renderer = _Renderer(text)
    markup = renderer.render(text)
    # A mere mention of such a tag would swallow the rest of the page.
    closed = set(re.findall(r"</(\w+)", markup.lower()))
    markup = _RAW_TEXT_TAG.sub(lambda tag: tag[0] if tag[1].lower() in closed else escape(tag[0]), markup)
    first = re.search(r"<(h\d|p|[ou]l|table|pre)\b", markup)
    if fields and fields.get("title") and not (first and first[1] == "h1"):
        markup = f"<h1>{escape(fields['title'])}</h1>{markup}"
    dropped = renderer.remover.dropped + ["invalid front matter"] * (fields is None)
    return Converted(markup, fields or {}, dropped, is_only_content=True)


class _Renderer:
    """A converter for one page, and for the Markdown that is nested in its directives and HTML blocks."""

    def __init__(self, source: str) -> None:
        self.remover = MarkupRemover(source, is_markdown=True)
        self._has_indented_code = not _INDENTS_CONTENT.search(source)
        self._references: dict[str, object] = {}
        self._link_characters = 0

    def render(self, text: str, depth: int = 0, is_in_html: bool = False) -> str:
        """Return the HTML of a text that lies in `depth` directives."""
        require_at_most(depth, MAX_DIRECTIVE_DEPTH, "levels of directives", "page_too_deep")
        parser = _build_parser(self._has_indented_code and not depth, is_in_html)
        if not is_in_html:
            text = self._convert_outside_code(text.replace("\0", "\ufffd"), parser)
        tokens = parser.parse(text, environment := {"references": self._references})
        self._check_limits(tokens)
        converted = [self._convert_block(token, depth) for token in tokens]
        return str(parser.renderer.render(converted, parser.options, environment))

    def _convert_outside_code(self, text: str, parser: MarkdownIt) -> str:
        """Remove the tags from a text, but not from its fences, indented code and formulas."""
        tokens: list[Token] = []
        parser.block.parse(text, parser, {}, tokens)
        lines, blocks = [f"{line}\n" for line in text.split("\n")], list[str]()
        # A comment may contain code, so the code is replaced by a number, and the text is converted whole.
        for start, end in (one.map for one in tokens if one.map and one.type in _UNTOUCHED):
            blocks.append("".join(lines[start:end]))
            lines[start:end] = [f"\0{len(blocks) - 1}\0\n", *[""] * (end - start - 1)]
        converted = self.remover.convert("".join(lines))
        return re.sub(r"\0(\d+)\0\n?", lambda number: blocks[int(number[1])], converted)

    def _check_limits(self, tokens: Sequence[Token]) -> None:
        depth = max((token.level for token in tokens), default=0)
        require_at_most(depth, MAX_DEPTH, "levels of nesting", "page_too_deep")
        # One long reference that is used many times would fill the memory.
        values = (one for token in tokens for child in token.children or () for one in child.attrs.values())
        self._link_characters += sum(len(str(one)) for one in values)
        require_at_most(self._link_characters, 4 * MAX_TEXT_CHARACTERS, "characters in links")

    def _convert_block(self, token: Token, depth: int) -> Token:
        if token.type == "colon_fence" or (token.type == "fence" and token.info.strip().startswith("{")):
            content = self._render_directive(token, depth + 1)
        elif token.type == "html_block" and _holds_markdown(token.content):
            content = self.render(token.content, depth + 1, is_in_html=True)
        else:
            return token
        return Token("html_block", "", 0, content=content)

    def _render_directive(self, token: Token, depth: int) -> str:
        """Return the images, the title and the content of a directive such as `:::{figure} a.png`."""
        found, content = _DIRECTIVE.match(token.info), _OPTIONS.sub("", token.content)
        assert found, "every part of the pattern is optional"
        name, argument = found[1], found[2].strip("[]")
        if _CODE.fullmatch(name) or (token.type == "fence" and not name):
            return f"<pre>{escape(content)}</pre>"
        if name and token.info.strip().startswith("{") and not _PROSE.fullmatch(name):
            return self.render(self.remover.convert_tag(f"{name} {argument} {token.content}"), depth, True)
        if name in ("figure", "image") and argument and "=" not in argument:
            argument = f"![](<{argument}>)"
        elif "=" in argument or "{" in argument:
            argument = self.remover.convert_tag(f"{name} {argument}")
        markup = self.render(f"{argument}\n\n{content}", depth)
        return f"<figure>{markup}</figure>" if name in ("figure", "subfigure", "figure-md") else markup


def _holds_markdown(block: str) -> bool:
    """Return whether an HTML block has Markdown in it, which most site generators render."""
    return bool(_HAS_MARKDOWN.search(block)) and not _IS_LITERAL.search(block)


@cache
def _build_parser(has_indented_code: bool, is_in_html: bool) -> MarkdownIt:
    parser = MarkdownIt("commonmark", {"maxNesting": MAX_DEPTH + 2}).enable(["table", "strikethrough"])
    parser.disable(["code"] * (not has_indented_code) + ["html_block"] * is_in_html)
    parser.use(dollarmath_plugin, allow_space=False, allow_digits=False, double_inline=True)
    parser.use(footnote_plugin, inline=False)
    for plugin in (admon_plugin, amsmath_plugin, colon_fence_plugin, deflist_plugin):
        parser.use(plugin)
    parser.use(myst_block_plugin).use(myst_role_plugin)
    for name in (*_FORMATS, "myst_role"):
        parser.add_render_rule(name, _render_token)
    # The HTML is never displayed, and an image with a `file:` or `data:` address must not turn into text.
    parser.validateLink = lambda url: True  # type: ignore[method-assign]  # noqa: ARG005
    return parser


_FORMATS = {
    "math_inline": "${}$",
    "math_inline_double": "$${}$$",
    "math_block": "<p>$${}$$</p>",
    "math_block_label": "<p>$${}$$</p>",
    "amsmath": "<p>{}</p>",
    "footnote_anchor": "",
    "myst_target": "",
    "myst_line_comment": "",
}
"""The HTML for the content of the plug-ins' tokens. Formulas stay as they are written."""


def _render_token(_renderer: object, tokens: Sequence[Token], index: int, *_: object) -> str:
    token = tokens[index]
    if token.type != "myst_role":
        return _FORMATS[token.type].format(escape(token.content))
    text = escape(re.sub(r"(?<=\S) *<[^<>]*>\Z", "", token.content))
    forms = {"math": "${}$", "sub": "<sub>{}</sub>", "sup": "<sup>{}</sup>"}
    return forms.get(token.meta["name"], "{}").format(text)
