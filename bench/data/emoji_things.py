"""Read the emoji for the `emoji` recipe: glyphs from Noto Color Emoji, and names and keywords from CLDR."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

from PIL import Image, ImageDraw, ImageFont

from nextscale.infra.errors import UserError

FONT = Path("/usr/share/fonts/truetype/noto/NotoColorEmoji.ttf")
CLDR = Path("/usr/share/unicode/cldr/common")

_INSTALL = "Run `apt install fonts-noto-color-emoji unicode-cldr-core`, or give --font and --cldr"
_STRIKE, _GLYPH_WIDTH = 109, 136
"""The only font size at which the font has bitmaps, and the width of those 136x128 bitmaps in pixels."""

_VARIANTS = re.compile(
    "["
    "\U0001f3fb-\U0001f3ff\U0001f9b0-\U0001f9b3"  # swatches of skin tones and hair
    "👦👧👨👩👴👵👱🧔👫👬👭🤶🤴👸🕺🫃🤰"  # people who differ from another emoji only in gender or hair
    "🕐-🕧"  # 24 clock faces
    "▪▫◻-◾"  # squares in further sizes
    "]"
)


@dataclass(frozen=True)
class Thing:
    """An emoji with its name, its synonyms and its glyph image."""

    name: str
    synonyms: tuple[str, ...]
    """The emoji's single-word CLDR keywords that appear in no other emoji's keywords or name."""
    glyph: Image.Image = field(compare=False, repr=False)
    """The emoji rendered as a square RGBA image."""


def read_things(font: Path = FONT, cldr: Path = CLDR) -> list[Thing]:
    """Read all usable emoji from the font and CLDR, sorted by code point.

    Only single code points are used, which excludes flags and the sequences for skin tones, genders and
    families. Signs and buttons are excluded too, because the names of arrows would be mistaken for positions.

    Raises:
        UserError: the font or CLDR's files are missing or unreadable.
    """
    try:
        # Avoid ImageFont.truetype: if the file is missing, it falls back to a system font of the same name.
        face = ImageFont.FreeTypeFont(font, _STRIKE, layout_engine=ImageFont.Layout.BASIC)
    except OSError as error:
        raise UserError(f"Noto Color Emoji cannot be read ({error})", str(font), _INSTALL) from error
    try:
        annotations = list(ElementTree.parse(cldr / "annotations/en.xml").iter("annotation"))
        signs = _signs((cldr / "properties/labels.txt").read_text(encoding="utf-8"))
    except (OSError, ElementTree.ParseError) as error:
        raise UserError(f"CLDR cannot be read ({error})", str(cldr), _INSTALL) from error
    names = {one.attrib["cp"]: str(one.text) for one in annotations if one.get("type") == "tts"}
    keywords = {one.attrib["cp"]: str(one.text).lower() for one in annotations if one.get("type") is None}
    wanted = (
        c for c in sorted(names) if len(c) == 1 and not (c.isascii() or c in signs or _VARIANTS.match(c))
    )
    glyphs = {c: glyph for c in wanted if (glyph := _render(face, c)).getbbox()}
    if not glyphs:
        raise UserError("the font has no emoji", str(font), _INSTALL)
    uses = Counter(word for c in glyphs for word in _words(f"{names[c]} {keywords.get(c, '')}"))
    things = []
    for c, glyph in glyphs.items():
        own = {word for word in keywords.get(c, "").split(" | ") if word.isalpha() and uses[word] == 1}
        things.append(Thing(names[c], tuple(sorted(own - _words(names[c]))), glyph))
    return things


def _signs(labels: str) -> set[str]:
    """Return the characters that CLDR's `labels.txt` classes as symbols, except for geometric shapes."""
    found: set[str] = set()
    for members, label in re.findall(r"^\[(.+)\]\s*;\s*Symbols\s*;\s*(\S+)", labels, re.MULTILINE):
        if label != "geometric":
            for first, last in re.findall(r"(.)(?:-(.))?", re.sub(r"\{.*?\}", "", members)):
                found.update(map(chr, range(ord(first), ord(last or first) + 1)))
    return found


def _render(face: ImageFont.FreeTypeFont, character: str) -> Image.Image:
    """Render a character centred on a square RGBA image, which stays transparent if the font lacks it."""
    glyph = Image.new("RGBA", (_GLYPH_WIDTH, _GLYPH_WIDTH))
    ImageDraw.Draw(glyph).text((0, 4), character, font=face, embedded_color=True)
    # Drawing blends the glyph with the transparent black canvas, so the colours are already premultiplied.
    return Image.frombytes("RGBa", glyph.size, glyph.tobytes()).convert("RGBA")


def _words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.lower()))
