"""Convert Markdown to HTML, including the syntax for images in Jekyll, Hugo, MkDocs, MyST and Obsidian."""

from __future__ import annotations

import re
from functools import cache
from html import escape

from markdown_it import MarkdownIt
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token

from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.pages.drafts import MAX_TEXT_CHARACTERS, require_at_most
from nextscale.jobs.ingest.sources.pages.image_paths import BY_NAME

MAX_DEPTH = 30
"""The maximum nesting of quotes, lists and list items. The parser would drop deeper text without an error."""
MAX_BRACKETS = 10_000
"""The maximum number of `[` and `<` in a page. Each can make the parser search far ahead."""
MAX_MARKS = 50_000
"""The maximum number of line breaks and other characters at which the parser has work to do."""

_FRONT_MATTER = re.compile(
    r"\n*(---|\+\+\+) *\n((?:(?:#.*)?\n)*[\w\"'-]+ *[:=](?s:.*?)\n|)(?:\1|\.\.\.) *(?:\n|\Z)"
)
_FIELD = re.compile(r"^([\w-]+) *[:=] *([^\s|>].*)", re.MULTILINE)
_IMPORT = re.compile(r"import .{1,300} from ['\"]")
_INDENTS_CONTENT = re.compile(r'^(!!!|\?\?\?\+?|===) [\w"]|^<[A-Z][a-z]', re.MULTILINE)
"""The pattern of MkDocs' boxes and MDX's components, whose indented content is not code."""
_DIRECTIVE = re.compile(r"\{(?:figure|image)\} +(\S.*)")
_RAW_TEXT_TAG = re.compile(r"<(script|style|title|textarea|iframe|xmp|plaintext|noembed|noframes)\b", re.I)

_IMAGES = (
    re.compile(r"!\[\[(?P<path>[^\[\]|\n]{1,300})(?:\|[^\[\]\n]{0,300})?\]\]"),
    re.compile(r"!\[[^\[\]]{0,300}\]\((?P<path>[^()\n]{1,300}?)(?: \"[^\"\n]{0,300}\"| =\d*x\d*)?\)"),
    re.compile(
        r"\{(?:\{[<%]|%)[^{}]{1,200}?\b(?:src|path|file|image_path|url)=\"(?P<path>[^\"]{1,300})\"[^{}]{0,500}\}\}?"
    ),
)
"""The images that CommonMark lacks: Obsidian's, paths with spaces or templates, and shortcodes."""
_MARKUP = re.compile(
    r"\{\{[<%][^{}]{0,500}\}\}|\{%[^{}]{0,500}%\}|\{(?::|\s?[#.][a-z]|\s?(?:width|height|align|loading)=)[^{}\n]{0,200}\}"
)
"""The pattern of other shortcodes, of template tags and of attribute lists, which a reader never sees."""


def render_markdown(text: str) -> tuple[str, dict[str, str]]:
    """Return a Markdown page as HTML, and the one-line fields of its front matter.

    Raises:
        PageError: the page is too large, or nested too deeply.
    """
    require_at_most(len(text), MAX_TEXT_CHARACTERS, "characters of Markdown")
    require_at_most(text.count("[") + text.count("<"), MAX_BRACKETS, "opening brackets")
    require_at_most(sum(map(text.count, "\n*_`~!{&\\")), MAX_MARKS, "lines and marks of Markdown")
    text, fields = _split_front_matter(text.replace("\r\n", "\n"))
    parser = _build_parser(has_indented_code=not _INDENTS_CONTENT.search(text))
    tokens = parser.parse(text)
    depth = max((token.level for token in tokens), default=0)
    require_at_most(depth, MAX_DEPTH, "levels of nesting", "page_too_deep")
    # One long reference that is used many times would fill the memory.
    values = (value for token in tokens for child in token.children or () for value in child.attrs.values())
    require_at_most(sum(len(str(one)) for one in values), 4 * MAX_TEXT_CHARACTERS, "characters in links")
    markup = parser.renderer.render(list(map(_convert_block, tokens)), parser.options, {})
    # A mere mention of such a tag would swallow the rest of the page.
    closed = set(re.findall(r"</(\w+)", markup.lower()))
    markup = _RAW_TEXT_TAG.sub(lambda tag: tag[0] if tag[1].lower() in closed else escape(tag[0]), markup)
    first_tag = next((token.tag for token in tokens if token.type != "html_block"), "")
    has_title = "title" not in fields or first_tag == "h1"
    return markup if has_title else f"<h1>{escape(fields['title'])}</h1>{markup}", fields


def _split_front_matter(text: str) -> tuple[str, dict[str, str]]:
    """Return a page without its YAML or TOML header, and the header's fields. The header may be invalid."""
    if not (header := _FRONT_MATTER.match(text)):
        return text, {}
    return text[header.end() :], {key: value.strip().strip("\"'") for key, value in _FIELD.findall(header[2])}


@cache
def _build_parser(has_indented_code: bool) -> MarkdownIt:
    parser = MarkdownIt("commonmark", {"maxNesting": MAX_DEPTH + 2}).enable(["table", "strikethrough"])
    parser.inline.ruler.after("image", "site_syntax", _parse_site_syntax)
    # The HTML is never displayed, and an image with a `file:` or `data:` address must not turn into text.
    parser.validateLink = lambda url: True  # type: ignore[method-assign]  # noqa: ARG005
    return parser if has_indented_code else parser.disable("code")


def _parse_site_syntax(state: StateInline, silent: bool) -> bool:
    """Consume one of `_IMAGES` or `_MARKUP`. As a rule of the parser, this leaves code untouched."""
    if state.src[state.pos] not in "!{":
        return False
    for pattern in (*_IMAGES, _MARKUP):
        if found := pattern.match(state.src, state.pos, state.posMax):
            path = found.groupdict().get("path", "").strip()
            if not silent and ("{{" in path or split(path)[1] in PICTURES):
                path = BY_NAME + path if found[0].startswith("![[") else path
                state.push("html_inline", "", 0).content = f'<img src="{escape(path)}">'
            state.pos = found.end()
            return True
    return False


def _convert_block(token: Token) -> Token:
    """Replace a MyST figure by its image and caption, and remove MDX's imports."""
    if token.type == "fence" and (figure := _DIRECTIVE.match(token.info)):
        caption = re.sub(r"(?m)\A---\n(?s:.*?)^---$|^:[\w-]+:.*", "", token.content)
        return Token("html_block", "", 0, content=f'<img src="{escape(figure[1])}"><p>{escape(caption)}</p>')
    return Token("text", "", 0) if token.type == "inline" and _IMPORT.match(token.content) else token
