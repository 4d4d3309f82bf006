"""One decoder-only transformer, with next-token prediction for text and next-scale prediction for images.

Read `sequence/layout.py` first, which turns documents into a sequence with targets. Then read `model.py`,
which puts `network/` and `loss.py` together, and `generation/generate.py`. The paper is implemented here:

- 2.2, the decoder and its start from a language model: `network/decoder.py`, `loading/backbone.py`
- 2.2, multi-scale 3D RoPE (eq. 1): `sequence/positions.py`
- 2.2, scale embeddings and residual input features: `network/visual.py`
- 2.2, scale reweighting (eq. 2): `scale_weights` in `sequence/layout.py`
- 2.2, self-correction: its noisy inputs are made in advance, by `model/tokenizer/tokenizer.py`
- 3.2.1, one output head or two: `model.py`, `loss.py`
- 3.2.5, tuning only the first scales: `network/adapter.py`, `generation/scoring.py`, and `model/grpo.py`
- 4, the cost by which packs are balanced: `sequence/cost.py`
- 4, the cross-entropy that does not store all logits: `loss.py`
- 7, mixture of experts: `network/experts.py`

The package uses these terms:

- A *document* is a training or generated sample: a sequence of text and image *parts*.
- A *pack* is several documents concatenated into one sequence.
- A *block* is the positions that predict one scale of an image. `<boi>` and `<eoi>` begin and end an image.
- A *step* is a set of positions that attend to one another: a text token, a block, or a pass.
- A *pass* is a subset of a scale's cells that is sampled at once, if a scale takes several.
- An image is *predicted* if the loss is computed on it, and *read* if it is only context.
- A *row* is one sequence in the key-value cache. With classifier-free guidance, a document has one row per
  *branch*: conditioned on everything, only on its images, or on nothing.
"""
