"""Describe the catalogue columns of the family `thinking`, and advise on its rejections."""

from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS

_THINKING = IMAGE_COLUMNS | {
    "instruction": "The prompt for the image.",
    "reasoning": "The chain of thought that leads from the instruction to the image.",
}

COLUMNS = {"*": _THINKING}


HINTS = {
    "thinking/written not_chosen": "Set {curation.thinking.share=1}",
}
