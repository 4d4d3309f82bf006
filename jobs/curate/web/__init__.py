"""This package curates interleaved web documents: the texts and images of pages, in order (paper, 5.4).

The stages are these:

1. `score.py` measures each page's text and each of its images.
2. `filter.py` drops images (`images.py`), rejects pages (`decisions.py`), and plans the cuts (`cut.py`).
3. `interleave.py` writes the documents (`documents.py`).

The records of the first two stages are pages. Those of the last stage are *pieces*: the consecutive ranges
into which a page is cut, each of which becomes one document. An image is *dropped* if its page goes on
without it.
"""
