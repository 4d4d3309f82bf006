"""The optional diffusion decoder, which replaces the image tokenizer's decoder (paper 3.3).

Read `decoder.py` first. Importing it needs diffusers.
"""
