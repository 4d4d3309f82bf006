"""Image curation code that the families `t2i`, `subject`, `thinking` and `video` share.

Read `measures.py` first: it computes each image's statistics, such as sharpness and a perceptual hash.
`rules.py` and `decisions.py` apply thresholds to these statistics and remove duplicates, and `embed.py`
computes embeddings and aesthetic scores. In names, *picture* means image, and an image's *looks* are the
small visual signature that near-duplicate detection compares (see `looks.py`). An *altered copy* is a
mirrored, cropped or framed copy, which that signature misses (see `altered_copies.py`).
"""
