"""This package declares the image tokenizer, the diffusion decoder and token extraction."""
