"""Remove the markup of site generators and note-taking tools from a page's source.

There are too many dialects to know each tag, so one rule applies to all. A *tag* is a template expression, a
shortcode, a directive or a JSX component. It never becomes text. The image files that it names become images,
its `caption` stays, and any other tag is recorded as dropped. The text between an opening and a closing tag
stays, unless it is a comment.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from html import escape
from urllib.parse import quote

from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.pages.image_paths import BY_NAME

_BRACES = r"\{(?:[^{}]++|\{[^{}]*+\}){0,50}+\}"
_TEMPLATE = rf"\{{{_BRACES}\}}|\{{%(?:[^{{}}]++|\{{{_BRACES}\}}){{0,50}}+\}}|<%[^<]{{0,500}}?%>"
_OPEN, _CLOSE = r"(?:\{%-?|\{\{[<%])\s*", r"\s*(?:-?%\}\}?|>\}\})"

_TEMPLATES = {
    "comment": rf"{_OPEN}comment{_CLOSE}(?s:.*?)(?:{_OPEN}(?:end|/)comment{_CLOSE}|\Z)",
    "verbatim": rf"{_OPEN}(?P<kind>raw|verbatim|highlight|codeblock)\b[^{{}}]{{0,200}}\}}\}}?"
    rf"(?P<content>(?s:.*?))(?:{_OPEN}(?:end|/)(?P=kind){_CLOSE}|\Z)",
    "tag": _TEMPLATE,
}
"""The patterns of template languages, which HTML pages may have too."""
_MARKDOWN = {
    "code": r"\\[^\n]|(?<!`)(?P<ticks>`++)(?s:.){1,1000}?(?<!`)(?P=ticks)(?!`)|<!--(?s:.*?)(?:-->|\Z)"
    r"|<(?P<literal>pre|code|script|style)\b(?:(?!<(?P=literal)\b)(?s:.))*?</(?P=literal)>"
    r"|\$\$[^$]{1,2000}\$\$|\$(?!\s)[^$\n]{1,500}(?<!\s)\$(?!\d)",
    "note": r"%%(?s:.*?)%%|^%%[ \t]*\n(?s:.*)|\{::comment\}(?s:.*?)(?:\{:/\w*\}|\Z)"
    r"|\{(?:/\*|#\s|>>)[^{}]{0,5000}\}",
    "image": r"!\[[^\[\]]{0,300}\]\((?P<path>[^()\n]{1,300}?)(?: \"[^\"\n]{0,300}\"| =\d*x\d*)?\)",
    "wiki": r"(?<!\w)!?\[\[(?P<target>[^\[\]|\n]{1,300}?)(?:\\?\|(?P<label>[^\[\]\n]{0,300}))?\]\](?![(\[])",
    "element": rf"</?(?P<name>[A-Za-z][\w.-]*+)(?:\s(?:[^<>\"'{{}}]++|\"[^\"]{{0,5000}}+\"|'[^']{{0,5000}}+'"
    rf"|\{{?{_BRACES}\}}?){{0,100}}+)?/?>",
    **_TEMPLATES,
    "statement": r"^(?:import .{0,300}['\"];?|export (?:const|default|function) .*(?:\n.+)*)[ \t]*$",
    "directive": r"^[ \t]*(?:::[a-z].*:::|::[a-z][\w-]*[\[{].*|\[_*TOC_*\]|-+8<-+ .*)[ \t]*$"
    r"|\[/?(?:caption|gallery|embed)\b(?: [^\[\]]{1,500})?\](?![(\[:])",
    "decoration": r"\{(?::|\s?[#.][a-z]|\s?[a-z-]+=)[^{}\n]{0,200}\}|(?<=>)[ ]?\[!\w+\][+-]?"
    r"| \^[a-z0-9]{6}$|^[ \t]*===\+? (?=\")",
}
"""The patterns of the markup in Markdown. Where several match at one place, the first applies."""
_HTML = {
    "code": r"<!--(?s:.*?)(?:-->|\Z)|<(?P<literal>pre|code|script|style|math)\b(?s:.*?)(?:</(?P=literal)|\Z)"
    r"|<[A-Za-z][^<>]*+>|\$\$?[^$<]{1,2000}\$|\\[(\[][^<\n]{0,2000}",
    **_TEMPLATES,
}


def _compile(patterns: Mapping[str, str]) -> re.Pattern[str]:
    return re.compile("|".join(f"(?P<{name}>{one})" for name, one in patterns.items()), re.MULTILINE)


_MARKDOWN_PATTERN, _HTML_PATTERN = _compile(_MARKDOWN), _compile(_HTML)
_VALUE = re.compile(r"(?:([\w-]+)\s*[=:]\s*\{?\s*)?(?:\"([^\"]*)\"|'([^']*)'|([^\s\"'{}()<>\[\]=]+))")
_IMPORT = re.compile(r"^import (\w+) from ['\"]([^'\"]{1,300})['\"]", re.MULTILINE)
_NAME = re.compile(r"[A-Za-z][\w.-]{0,40}")


@dataclass(frozen=True)
class Converted:
    """A page as HTML, with the fields of its front matter and the names of the tags that were dropped."""

    markup: str
    fields: Mapping[str, str] = field(default_factory=dict)
    dropped: Sequence[str] = ()
    is_only_content: bool = False
    """Whether the page is an author's source, which has no menus or other boilerplate."""


class MarkupRemover:
    """A converter for the source of one page, which collects the names of the dropped tags in `dropped`."""

    def __init__(self, source: str, is_markdown: bool) -> None:
        self.dropped: list[str] = []
        self._is_markdown = is_markdown
        self._imports: dict[str, str] = dict(_IMPORT.findall(source)) if is_markdown else {}

    def convert(self, text: str) -> str:
        """Return a part of the source without its tags. Inline code and formulas are left as they are."""
        if self._is_markdown:
            return _MARKDOWN_PATTERN.sub(self._replace, text)
        return _HTML_PATTERN.sub(self._replace, text) if re.search(r"\{[{%]|<%", text) else text

    def convert_tag(self, tag: str) -> str:
        """Return the images that a tag names, followed by its caption. Record the tag if it has neither."""
        values = [(key, "".join(value).strip()) for key, *value in _VALUE.findall(tag)]
        paths = list(dict.fromkeys(self._iter_images(values)))
        captions = [value for key, value in values if key == "caption" or (paths and key == "title")]
        name = _NAME.search(tag)
        is_closing = name and (name[0].startswith("end") or tag[: name.start()].rstrip().endswith("/"))
        if not (paths or captions or is_closing):
            self.dropped.append(name[0] if name else "template")
        images = "".join(self._format_image(path if "/" in path else BY_NAME + path) for path in paths)
        caption = escape(captions[0], quote=False) if captions else None
        return images if caption is None else f'{images}<br><span role="caption">{caption}</span><br>'

    def _replace(self, found: re.Match[str]) -> str:
        match found.lastgroup:
            case "code":
                return found[0]
            case "comment" | "note":
                self.dropped.append("comment")
                return ""
            case "verbatim":
                return self._convert_verbatim(found["kind"], found["content"])
            case "image":
                path = found["path"].strip()
                is_file = "{{" in path or (split(path)[1] in PICTURES and not path.startswith("<"))
                return self._format_image(path) if is_file else found[0]
            case "wiki":
                return self._convert_wiki_link(found[0], found["target"].strip(), found["label"])
            case "element":
                return self._convert_element(found[0], found["name"])
            case "tag" | "directive":
                return self.convert_tag(found[0])
        return ""

    def _convert_verbatim(self, kind: str, content: str) -> str:
        if kind in ("raw", "verbatim"):
            return content
        code = content.strip("\n")
        return f"\n~~~~~~\n{code}\n~~~~~~\n" if self._is_markdown else f"<pre>{escape(code)}</pre>"

    def _convert_wiki_link(self, link: str, target: str, label: str | None) -> str:
        if not link.startswith("!"):
            return label or target.partition("#^")[0].strip("#").replace("#", " > ")
        if split(path := target.partition("#")[0])[1] in PICTURES:
            return self._format_image(BY_NAME + path)
        self.dropped.append("embedded note")
        return ""

    def _convert_element(self, tag: str, name: str) -> str:
        """Keep an HTML tag, and convert a JSX component. HTML with JSX attributes loses its attributes."""
        is_component = name[0].isupper() and not name.isupper()
        if is_component or (name == "img" and re.search(r"=\s*\{(?!\{ ?[\w.]+ ?\}\})", tag)):
            return self.convert_tag(tag)
        return f"<{name}>" if re.search(r"=\s*\{", tag) and name != "img" else tag

    def _iter_images(self, values: Sequence[tuple[str, str]]) -> Iterator[str]:
        for key, value in values:
            path = self._imports.get(value, value)
            is_image = split(re.split("[?#]", path)[0])[1] in (*PICTURES, "svg")
            if is_image and not key.startswith(("alt", "caption", "title", "link", "href")):
                yield path

    def _format_image(self, path: str) -> str:
        if self._is_markdown:
            return f"![]({quote(path, safe=':/?#&=%@+,;', errors='replace')})"
        return f'<img src="{escape(path)}">'
