"""Face blurring, which makes faces unrecognisable in the images of curated documents.

Read `blur.py` first: it applies the recipe's `curation.blur_faces` while documents are written. `detect.py`
finds the faces with YuNet or with OpenCV's Haar cascades.
"""
