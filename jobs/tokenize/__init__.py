"""Turn images into tokens, and tokens back into images.

`tokenizer/` trains or imports the image tokenizer, and `semantic/` trains its semantic encoder. `extract/`
tokenizes the curated documents. `diffusion/` is the optional diffusion decoder.
"""
