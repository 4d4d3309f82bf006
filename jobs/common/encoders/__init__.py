"""Load image and text encoders, and compute embeddings with them.

Start with `load_encoder` in `encoder.py`. It returns either a semantic encoder that a nextscale project
trained, or a *published* one: a pretrained SigLIP, SigLIP 2, CLIP or DINOv2 (`transformers_encoder.py`). A
*tower* is the vision half or the text half of an encoder. The other files load open_clip models, quantise
linear layers to int8, and estimate a worker's memory.
"""
