"""Curation of videos into interleaved documents of frames and the text of what changes (paper 5.4).

A record is a *clip*: a stretch of a video without a cut, of at most 20 seconds. Motion is measured per
*interval* of two seconds. A *candidate* is a frame that a document could show, near an interval's boundary.

Read the stages in order. `score.py` splits videos into clips, chooses their candidates and measures their
middle frames. `filter.py` rejects poor clips and copies. `track.py` measures their motion with optical flow,
and `select.py` keeps the clips with motion and chooses frames that pass the image filters. `interleave.py`
gets the texts and writes the documents.
"""
