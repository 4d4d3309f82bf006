"""Classify an edit's task from keywords in its English instruction, for sources that give no task.

The rules are tried in order and the first match wins. If none matches, the task is unknown.

1.  Writing something, or changing letters and words, is `text`.
2.  A style of drawing or processing as the goal ("as a watercolour", "black and white") is `style`.
3.  A change of the background itself ("change the background to ..") is `background`.
4.  Camera terms are `zoom` or `viewpoint`, unless the instruction adds something ("add a cat from the
    side"). Light, weather or time as the goal is `lighting`.
5.  A change that ends in a size is `resize`, and a change that ends in a colour or material is `recolour`.
    A new position, pose or expression is `move`. "Replace", "turn .. into" and "change .. to" are `replace`.
6.  Otherwise the verb decides: `remove`, then `add`.
7.  Failing that, a change of tone ("more contrast") is `lighting`, and one of detail ("sharpen") is `style`.

Verbs that are also nouns (a mirror, a pan) count only at the beginning of the instruction.
"""

from __future__ import annotations

import re
from functools import lru_cache

from nextscale.infra.words import normalise
from nextscale.jobs.curate.scores.language import is_in_other_language
from nextscale.jobs.ingest.sources.settings import EditTask

Rule = tuple[EditTask, re.Pattern[str]]

_COLOURS = (
    "red|orange|yellow|green|cyan|blue|purple|pink|violet|magenta|turquoise|teal|brown|beige|black|white|"
    "gr[ae]y|gold(?:en)?|silver|navy|maroon|blonde?"
)
_SHADES = (
    rf"(?:(?:light|dark|bright|deep|pale|vivid|solid)\s+)?"
    rf"(?:{_COLOURS}|wood(?:en)?|metal(?:lic)?|marble|leather|glass|stone|plastic|brick)"
)
_SIZES = "small(?:er)?|large(?:r)?|big(?:ger)?|tiny|huge|medium(?:-sized)?|tall(?:er)?|wide(?:r)?|giant"
_MANNERS = (
    "water ?colou?r|oil painting|painting|sketch|cartoon|anime|ghibli|manga|comic|pixel[- ]art|mosaic|"
    "line[- ]drawing|line[- ]art|drawing|charcoal|engraving|3d render|render(?:ing)?|clay(?:mation)?|lego|"
    "vintage|retro|sepia|black[- ]and[- ]white|gr[ae]y ?scale|monochrome|negative|outlines?|impressionist|"
    "cubist|pop art|ukiyo-e|cyberpunk|steampunk|low[- ]poly|origami|felt|papercut"
)
_TIMES = (
    "night(?:time)?|day(?:time|light)|sunset|sunrise|dusk|dawn|golden hour|moonlight|winter|summer|autumn|"
    "spring|rainy|snowy|foggy|sunny|cloudy|stormy"
)
_TONES = (
    r"warm\w*|cool\w*|cold\w*|contrast\w*|(?:de|over)?saturat\w*|vivid|vibran\w*|muted|tones?|tint\w*|hues?|"
    r"white balance|temperature|colou?r cast|grad(?:e|ing)|gamma|vignett\w*|shadows|highlights|lighter"
)
_DETAILS = (
    r"(?:de|un)?blur\w*|(?:un)?sharp\w*|soft(?:en\w*|er)|smooth\w*|crisp\w*|(?:de|re)?focus\w*|(?:de)?nois\w*|"
    r"grain\w*|pixelat\w*|art[ie]facts?|upscale"
)
_GROUND = "(?:background|backdrop)"
_WHOLE_IMAGE = "(?:everything|the (?:whole |entire )?(?:image|photo|picture|view|scene))"
_FINISHES = "(?:tone|tint|cast|look|feel|vignette)"
_CHANGE = "change|make|turn|paint|colou?r|recolou?r|alter|convert|set|transform"
_BETWEEN = r"(?:(?!in\b|from\b|on\b|of\b|to\b)[\w']+\s+)*"
_POLITELY = r"^\W*(?:(?:please|can|could|will|would|you|someone|anyone|somebody|anybody|just|now)\W+)*"
_END = r"(?:\s+(?:colou?r|instead|please|now|in colou?r|tone|material))*\W*$"


def task_by_words(instruction: str) -> EditTask | None:
    """Return the edit task that an instruction's keywords indicate, or None if no rule matches."""
    return next((task for task, pattern in _RULES if pattern.search(normalise(instruction))), None)


def mentions_tone(instruction: str) -> bool:
    """Return whether an instruction may ask for other colours or light in the whole image."""
    return _may_mention(_TONE_WORDS, instruction)


def mentions_detail(instruction: str) -> bool:
    """Return whether an instruction may ask for more or less fine detail, as blurring does."""
    return _may_mention(_DETAIL_WORDS, instruction)


def mentions_framing(instruction: str) -> bool:
    """Return whether an instruction may ask to move the whole image, as adding a border does."""
    return _may_mention(_FRAMING_WORDS, instruction)


def _may_mention(words: re.Pattern[str], instruction: str) -> bool:
    """Return whether an instruction has some English words, or may say the same in another language."""
    return bool(words.search(normalise(instruction))) or not _is_english(instruction)


@lru_cache(maxsize=4096)
def _is_english(instruction: str) -> bool:
    """Return whether an instruction is known to be English. Two or three words rarely identify a language."""
    has_word = _ENGLISH_WORDS.search(normalise(instruction)) is not None
    return has_word and not is_in_other_language(instruction, ["en"])


def _compile_words(*choices: str) -> re.Pattern[str]:
    """Compile a pattern that finds any of the given patterns as whole words, ignoring case."""
    return re.compile(rf"\b(?:{'|'.join(choices)})(?!\w)", re.IGNORECASE)


def _rule(task: EditTask, *choices: str) -> Rule:
    """Build a rule that assigns `task` if any of the patterns occurs as whole words, ignoring case."""
    return task, _compile_words(*choices)


def _leading_rule(task: EditTask, *verbs: str) -> Rule:
    """Build a rule that assigns `task` if an instruction starts with any verb given, ignoring "please"."""
    return task, re.compile(rf"{_POLITELY}(?:{'|'.join(verbs)})(?!\w)", re.IGNORECASE)


def _angle_rule(task: EditTask, *choices: str) -> Rule:
    """Build a rule that assigns `task` if any pattern occurs, unless the instruction adds an object.

    In "add a cat from the side", the camera term describes the added object.
    """
    placed = rf"{_POLITELY}(?:add|put|place|insert)\b"
    return task, re.compile(rf"(?!{placed})^.*\b(?:{'|'.join(choices)})(?!\w)", re.IGNORECASE)


_ENGLISH_WORDS = _compile_words(
    "the|it|its|him|his|she|them|their|this|that|these|there|what|and|with|without|from|into|should|please",
    "add|remove|replace|make|turn|give|put|insert|include|delete|erase|swap|move|paint|draw|write|have|get",
    "recolou?r|resize|enlarge|shrink|rotate|crop|brighten|darken|sharpen|blur|background|zoom (?:in|out)",
    r"change(?! (?:l[ae]s?|l'\w+|de|du)\b)|place (?:an?|some|two)",
)
"""The pattern of words that are common in English instructions, and are no words in other languages."""
_TONE_WORDS = _compile_words(
    _TONES,
    r"colou?r\w*|light(?:ing)?|bright\w*|dark\w*|glow|haz[ey]|fog|mist|fad(?:e|ed)|matte|filter|effect",
    "mood|atmosphere|ambi[ae]nce|feel|vibe|look",
)
_DETAIL_WORDS = _compile_words(
    _DETAILS, r"soft|bokeh|details?|clarity|clearer|quality|resolution|enhance|restore|painting|posteri[sz]e"
)
_FRAMING_WORDS = _compile_words(
    r"zoom\w*|(?:un)?crop\w*|rotat\w*|flip\w*|mirrored|straighten|close[- ]?up|closer|perspective|angle",
    "(?:re)?cent(?:re|er) (?:the|it)",
    r"borders?|(?<!the )frame|margins?|pad(?:ding)?|bars|letterbox\w*|extend|expand|outpaint",
)

_RULES: tuple[Rule, ...] = (
    _rule("text", "write", "rewrite", "spell", "misspell", "texts?", "words?", "letters", "lettering"),
    _rule("text", "captions?", "subtitles?", "inscription", "slogan", "watermark", "typo", "font"),
    _rule("text", r"(?:to|that) (?:say|read)s?", r"says? [\"'“].*"),
    _rule("style", "styles?", "styli[sz]ed?", "restyle", "ghiblify", "cartoonify"),
    _rule("style", rf"(?:as|into|like|to|in|make|turn|render)\b.*\b(?:{_MANNERS})"),
    _rule(
        "style",
        "invert",
        "desaturate",
        "colori[sz]e",
        "posteri[sz]e",
        "negative of",
        "all (?:the )?colou?rs?",
    ),
    _leading_rule("style", rf"(?:turn|convert|transform) {_WHOLE_IMAGE} into an?"),
    _rule("style", rf"(?:give|add|apply)\b.*\b(?:{_MANNERS}) {_FINISHES}"),
    _rule("style", "only (?:the )?outlines?", "(?:draw|show) (?:the )?outlines"),
    _rule(
        "background",
        rf"(?:replace|change|swap|switch|make|set|turn|blur|alter|fill|recolou?r|paint|remove|put)\s+{_BETWEEN}"
        rf"{_GROUND}(?! of\b)",
        rf"{_GROUND} (?:to|into|with|should|becomes?)",
        rf"(?:place|put|move|set)\b.*\b(?:against|in front of) (?:a|an|the) .*{_GROUND}",
    ),
    _rule("zoom", "zoom", "close[- ]?up", "closer (?:look|view|shot)", "camera (?:closer|nearer)"),
    _rule("zoom", rf"enlarge the (?:(?:middle|cent(?:re|er)|top|bottom|left|right|corner) ?)+{_END}"),
    _rule("zoom", "from (?:further|farther|nearer)"),
    _leading_rule("viewpoint", "rotate", "flip", "mirror", "crop", "tilt", "pan"),
    _leading_rule("viewpoint", rf"(?:shift|move|slide) {_WHOLE_IMAGE}(?= (?!of|on|in|from))"),
    _angle_rule("viewpoint", "mirrored", "upside down", "left and right"),
    _angle_rule("viewpoint", r"(?:turn|spin)\b.*\b(?:degrees|clockwise|counterclockwise)"),
    _angle_rule("viewpoint", "viewpoint", "camera (?:angle|position)", "move the camera", "perspective"),
    _angle_rule("viewpoint", "bird'?s[- ]eye", "aerial", "top[- ]down", "(?:side|front|rear|back) view"),
    _angle_rule("viewpoint", "from (?:above|below|behind|the (?:side|front|back|top|left|right))"),
    _angle_rule("viewpoint", "(?:different|another|low|high) angle"),
    _rule("lighting", "lighting", "brightness", "exposure", r"illuminat\w*", "relight", "brighten", "darken"),
    _leading_rule("lighting", "dim", "fade"),
    _rule("lighting", "lighten", "brighter", "darker", "(?:over|under)exposed", rf"make\b.*\bdim{_END}"),
    _rule("lighting", rf"(?:give (?:it|{_WHOLE_IMAGE})|add|apply) an? (?:[\w-]+ ){{0,3}}{_FINISHES}{_END}"),
    _rule("lighting", "(?:twice|half) as bright"),
    _rule("lighting", rf"(?:make|turn|change|set|into|to|at|look like|during)\b.*\b(?:{_TIMES}){_END}"),
    _rule("resize", rf"(?:make|change|turn|set)\b.*\b(?:{_SIZES}){_END}"),
    _rule(
        "resize", "enlarge", "shrink", "resize", "scale (?:up|down)", "size of", "(?:double|half) the size"
    ),
    _rule("recolour", rf"(?:{_CHANGE})\b(?!.*\binto an? (?:{_COLOURS})\b).*\b{_SHADES}{_END}"),
    _leading_rule("recolour", "dye", "tint"),
    _rule("recolour", "recolou?r", "repaint"),
    _rule("recolour", "(?:change|alter|swap) (?:the |its |his |her )?colou?rs?"),
    _rule("recolour", rf"give\b.*\b{_SHADES} colou?r"),
    _rule("move", "move", "shift", "relocate", "slide", "drag", "reposition", "(?:change|trade|swap) places"),
    _rule("move", r"(?:swap|exchange)\b(?!.*\b(?:with|for|by|to)\b).*\band"),
    _rule("move", "(?:raise|lower|fold|open|close) (?:his|her|its|their)"),
    _rule(
        "move", r"(?:put|place) the\b.*\b(?:left|right|above|below|under|over|on top|behind|next to|beside)"
    ),
    _rule(
        "move",
        r"(?:make|have) (?:him|her|it|them|the \w+) (?:\w+ )?(?:sit|stand|jump|run|smile|look|wave|walk)",
    ),
    _rule("replace", "replace", "swap", "substitute", "exchange", "transform", "convert", "instead of"),
    _rule(
        "replace",
        r"(?:turn|change|make)\b.*\b(?:into|to|be|for)",
        r"make (?:the|this|that)\b.* an? [\w-]+\W*$",
    ),
    _rule("remove", "remove", "delete", "erase", "eliminate", "clear", "get rid", "without", "no more"),
    _rule("remove", r"(?:take|cut|crop|edit|photoshop)\b.*\b(?:away|out|off)"),
    _rule("add", "add", "insert", "put", "place", "include", "give", "draw", "attach", "introduce", "plant"),
    _rule("add", "hang", "wear(?:ing)?", "let there be"),
    _rule("lighting", _TONES),
    _rule("style", _DETAILS),
)
