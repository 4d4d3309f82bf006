"""Benchmarks of the output quality of trained models.

Each module is a separate script. Read `scenes.py` first: it measures a model on *scenes*, the synthetic
images of coloured shapes. The *verifier* checks from an image's pixels whether it matches a scene's ground
truth. A *judge* is a pretrained encoder, such as SigLIP, that scores other kinds of images.
"""
