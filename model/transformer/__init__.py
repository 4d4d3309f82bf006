"""One decoder-only transformer, with next-token prediction for text and next-scale prediction for images.

Read `layout.py` first, which turns documents into a sequence with targets. Then read `model.py` for the model
and its loss, and `generate.py` for sampling.

The package uses these terms:

- A *document* is a training or generated sample: a sequence of text and image *parts*.
- A *pack* is several documents concatenated into one sequence.
- A *block* is the positions that predict one scale of an image. `<boi>` and `<eoi>` begin and end an image.
- A *step* is a set of positions that attend to one another: a text token, a block, or a pass.
- A *pass* is a subset of a scale's cells that is sampled at once, if a scale takes several (`passes.py`).
- An image is *predicted* if the loss is computed on it, and *read* if it is only context.
- A *row* is one sequence in the key-value cache. With classifier-free guidance, a document has one row per
  *branch*: conditioned on everything, only on its images, or on nothing.
"""
