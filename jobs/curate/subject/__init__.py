"""Curation of image pairs that show the same subject, for subject-driven generation (paper 5.3.2).

A *group* is a set of images that appeared together, such as a folder, an album or a web page. In a pair, the
*reference* is the image that the model sees, and the *target* is the image that it learns to generate.

Read the stages in order. `score.py` measures the images, `pictures/embed.py` embeds them, and `group.py`
filters each group. `candidates.py` pairs the images by embedding similarity, with `proposals.py`.
`confirm.py` names the shared subject and writes the documents. Up to `grouped`, a record is an image.
From `candidates` on, a record is a pair of images from one group.
"""

JOINT = " + "
"""The separator that joins the names of two images into the name (`source`) of their pair."""
