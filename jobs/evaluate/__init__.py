"""Evaluate a trained transformer on the images that it generates.

There are six jobs. Read `run.py` first: it samples fixed prompts, and checks the images against the ground
truth if that is known. `metrics_job.py` compares generated with real images (Fréchet distance, precision and
recall, CLIP score, memorisation). `in_context.py` measures editing from example pairs, and `families/`
evaluates every family on its held-out documents. `tasks/` scores every task of the synthetic scenes, and
`overview/` shows one result of each family.

A *judge* is a pretrained encoder that embeds images or prompts for the metrics. A *set* is a named group of
images that gets its own scores, such as the real held-out images, or the images generated from their
captions. A prompt's *truth* lists the facts that a synthetic scene must show, which are verified from the
pixels.
"""
