"""Crop photos to their main subject, and keep the typical photos of each class. The paper does neither.

A small model learns far more from a few hundred similar close-ups than from thousands of varied scenes.
`locate.py` measures each photo once with DINOv2, using the rule in `attention.py`. `typical.py` decides from
the stored measures, and `crop.py` applies the crops when `t2i/captioned` writes the documents.

A photo's *class* is the folder that holds it. Its *prominence* says how clearly one subject stands out.
"""
