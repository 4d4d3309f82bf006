"""Train, import and evaluate the image tokenizer, a multi-scale VQ-VAE.

Read `settings.py` first for the options, and then `train.py`, the job that trains one stage on curated
images. Instead of training, `pretrained.py` imports a finished tokenizer, and `fit.py` fits a codebook to a
published autoencoder. `assess.py` is the job that measures reconstruction quality.

Terms:

- The three training *stages* (paper 3.1) are `pixel` (the pixel branch alone), `joint` (the pixel and
  semantic branches with a shared index) and `decoder` (a larger pixel decoder).
- A *schedule* lists the grid sizes of all scales for one aspect ratio.
- A *level* is a training resolution: a named set of schedules.
- A *cell* is the patch of pixels that one code of the finest scale covers.
- An image's *number* is its index in the list of all curated images, which is sorted by sample id.
"""
