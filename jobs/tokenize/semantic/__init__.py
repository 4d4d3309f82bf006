"""Train the semantic encoder, a small SigLIP2, on captioned images.

The encoder is the teacher of the image tokenizer's semantic branch, and curation uses it to assign topics to
images by zero-shot classification. It is trained only if the recipe names no published encoder. Read
`train.py` first. `dataset.py` loads the image-caption pairs.
"""
