"""The models in plain torch: the image tokenizer, the transformer, their losses and sampling.

This package knows nothing of recipes, homes or jobs, and needs only the light modules of `infra`. Read
`scales.py` first, then `tokenizer/` and `transformer/`. `inference/` generates with a model that `exports/`
has loaded, and `auto/` offers it to transformers. The other files load text tokenizers and published models,
count FLOPs and memory, and define the GRPO loss.

The package uses these terms:

- A *code* is an index into the tokenizer's codebook, and sometimes the vector at that index.
- A *scale* is one grid of codes. An image is a sequence of scales, from a 1x1 grid to the finest.
- A *cell* is one position of a grid.
- A *schedule* lists the grid sizes of all scales for one image size.
- A *level* is a training resolution: a set of schedules with different aspect ratios.

The suffix of a tensor's name gives its shape, as in `images_BCHW`. Each module's docstring explains its
letters.
"""
