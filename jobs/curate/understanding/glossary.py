"""Describe the catalogue columns of the family `understanding`, and advise on its rejections."""

_FOUND_TEXT = {
    "found_text": "The text in the image, from top to bottom.",
    "characters": "Length of the text in the image.",
    "confidence": "Mean OCR confidence of the lines, from 0 to 1.",
    "area": "Share of the image that the text covers.",
}

_UNDERSTANDING = {
    "task": "The kind of question.",
    "question": "The question about the image.",
    "answer": "The target answer.",
    "pictures": "Checksum, format and size of each image of the dialogue.",
    "turns": "Number of turns in the dialogue.",
    "characters": "Total length of all turns.",
    "bytes": "Total size of its images, in bytes.",
    "opening": "The start of the first turn.",
}

COLUMNS = {"read": _FOUND_TEXT, "*": _UNDERSTANDING}

_SHARES_HINT = "Set {curation.understanding.rewritten=1}, and the shares knowledge and inverted to 0"

HINTS = {
    "understanding/written not_chosen": _SHARES_HINT,
}
