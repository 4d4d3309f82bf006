"""Curation of image understanding data, such as captioning, OCR and visual question answering (paper 5.1).

There are two paths. The first reuses curated text-to-image data: `read.py` runs OCR, `tasks.py` assigns each
image a task, and `write.py` writes the documents, with answers from a vision-language model. Read `write.py`
first. The second path takes a source's own dialogues, which `check.py` measures and `dialogues.py` filters
and writes.
"""

from typing import Final

FAMILY: Final = "understanding"
