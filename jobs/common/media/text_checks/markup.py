"""Remove the special tokens, image placeholders and wrappers that tools leave in texts."""

from __future__ import annotations

import json
import re

from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose, is_verbatim

_MAY_HAVE_MARKERS = re.compile(r"[<\[{*`#:]")
_IMAGE_PLACE = re.compile(r"(?:<img>\s?<\|image_(\d+)\|>\s?</img>|<\|image_(\d+)\|>)( ?)")
_TOKEN = re.compile(
    r"<[|\uff5c][^<>\s]{1,40}>|<__dj__\w{1,20}>|</?(?:img|s|bos|eos|pad|unk|caption|answer|output)>|\[/?INST\]"
    r"|<(?:start|end)_of_\w{1,20}>|<fake_token_around_image>|<loc_?\d{1,4}>|<</?SYS>>|\[(?:CLS|SEP|PAD|UNK|IMG)\]"
    r"|<box>[^<]{0,60}</box>|</?ref>|<[A-Z_]{0,20}CAPTION>|^[\[{](?i:image|img)[ _-]?\d?[\]}]"
    r"|\b(?:USER|ASSISTANT):|^\s?<(?:image|video)(?:[ _]?\d)?>|<(?:image|video)(?:[ _]?\d)?>\s?$"
)
_END_MARKER = re.compile(
    r"<\|(?:im_end|endoftext|end_of_text|eot_id|eot|end|__dj__eoc)\|>|<\uff5cend\u2581of\u2581sentence\uff5c>"
    r"|<end_of_(?:turn|utterance)>|<eos>|</s>"
)
_MAX_MARKER = 24
_OUTER_PLACE = re.compile(
    r"\A\s?(?:<image(?:[ _]?\d)?>|<__dj__image>|[\[{](?i:image|img)[ _-]?\d?[\]}](?![(\[:]))\s?"
    r"|\s?(?:<image(?:[ _]?\d)?>|<__dj__image>)\s?\Z"
)
"""The pattern of an image placeholder at the start or the end of a text. Markdown's links do not match."""
_THOUGHT_END = re.compile(r"</think(?:ing)?>")
_LABEL = re.compile(
    r"\s?(?:#{1,3} )?(?:\*\*)?(?:(?:image |detailed |short )?(?:caption|description)|assistant|answer|output"
    r"|response|model)(?::(?:\*\*)?|\*\*:)\s",
    re.IGNORECASE,
)
_FENCE = re.compile(r"```\w{0,10}")


def remove_stray_markers(text: str) -> str:
    """Return a text without the end markers that follow it, and without other tools' image placeholders."""
    end = len(text)
    closes_tag = "<s>" in text[1:]  # HTML strikes words out with this tag.
    while True:
        start = text.rfind("<", max(0, end - 2 * _MAX_MARKER), end)
        marker = text[start:end].rstrip() if start >= 0 else ""
        if not _END_MARKER.fullmatch(marker) or (marker == "</s>" and closes_tag):
            break
        end = start
    cleaned = _name_images(_OUTER_PLACE.sub("", text if end == len(text) else text[:end].rstrip()))
    return cleaned if cleaned.strip() or cleaned == text else ""


def remove_markup(text: str, by_model: bool, purpose: Purpose) -> CheckedText | None:
    """Remove markers, a model's thoughts, and any label or JSON object around a text.

    A user's instruction or reply loses only its stray markers.
    """
    if not _MAY_HAVE_MARKERS.search(text):
        return None
    if is_verbatim(by_model, purpose):
        cleaned = remove_stray_markers(text)
        return None if cleaned == text else CheckedText(cleaned, "markers")
    cleaned = _THOUGHT_END.split(text)[-1]
    if cleaned.lstrip().startswith("<think"):
        return CheckedText(None, "markers")
    if (bare := _TOKEN.sub(" ", _name_images(cleaned))) != cleaned:
        cleaned = re.sub(r"(?<=\S) {2,}", " ", bare).strip()
    if purpose != "reply":
        cleaned = _unwrap_json(_FENCE.sub(" ", cleaned).strip())
        # A person may well start with "Model: " or "Answer: ".
        if (label := _LABEL.match(cleaned)) and (by_model or not re.search("(?i)model|answer", label[0])):
            cleaned = cleaned[label.end() :]
        if by_model:
            cleaned = cleaned.replace("**", "")
    if cleaned.strip() == text.strip():
        return None
    return CheckedText(cleaned.strip(), "markers")


def _name_images(text: str) -> str:
    """Replace the placeholders of input images inside a sentence with words, and remove the others."""
    places = list(_IMAGE_PLACE.finditer(text))
    has_several = len({one[1] or one[2] for one in places}) > 1

    def name(place: re.Match[str]) -> str:
        before, after = (
            text[max(0, place.start() - 12) : place.start()],
            text[place.start(3) : place.start(3) + 2],
        )
        is_spaced, before, space = before[-1:].isspace(), before.rstrip().lower(), place[3]
        if not before or before[-1] in ".>" or (before[-1] == ":" and not after.strip()):
            return "" if is_spaced or not before else " "
        number = place[1] or place[2]
        if before.endswith(("image", "photo", "picture")):
            return number + space if has_several else "" if is_spaced else space
        return (f"image {number}" if has_several else "the image") + space

    return _IMAGE_PLACE.sub(name, text) if places else text


def _unwrap_json(text: str) -> str:
    """Return the only string of a JSON object, such as `{"caption": "..."}`, or else the text itself."""
    if not text.startswith('{"') and not text.startswith("{ "):
        return text
    try:
        ((key, value),) = json.loads(text).items()
    except ValueError, RecursionError:
        return text
    return value if isinstance(value, str) and key not in ("error", "detail", "message") else text
