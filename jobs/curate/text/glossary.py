"""Describe the catalogue columns of the family `text`, and advise on its rejections."""

_TEXTS = {
    "turns": "Number of turns in a dialogue, including the system message; null for other texts.",
    "sha256": "Checksum of the text.",
    "opening": "The start of the text.",
    "characters": "Length of the text.",
    "words": "Number of words.",
    "word_length": "Average characters per word.",
    "symbols": "Hash signs and ellipses per word.",
    "alphabetic": "Share of the words that have a letter.",
    "stop_words": "Number of different stop words; empty for a language that has no list of them.",
    "bullet_lines": "Share of the lines that start with a bullet.",
    "ellipsis_lines": "Share of the lines that end with an ellipsis.",
    "repeated_lines": "Share of the lines that repeat another.",
    "top_phrase": "Share of the characters in the most frequent pair of words, if it is repeated.",
    "signature": "MinHash signature of the text, for finding near duplicates.",
    "sentence_hashes": "Hashes of a dialogue's sentences, for finding near duplicates.",
    "drop": "The drop that the text comes from.",
}

COLUMNS = {"*": _TEXTS}


HINTS = {
    "text/mixed over_quota": "Add texts to the scarcest subset, or set {curation.text.weights={}}",
}
