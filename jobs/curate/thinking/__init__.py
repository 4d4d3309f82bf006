"""Curation of chain-of-thought data, in which the model reasons before it generates an image (paper 6.4).

A *triplet* is an instruction, the reasoning that follows from it, and the resulting image. Read `write.py`
first: it has a vision-language model write the two texts for curated images. A source may also supply whole
triplets, which `score.py` measures and `triplets.py` filters and writes.
"""

from typing import Final

FAMILY: Final = "thinking"
