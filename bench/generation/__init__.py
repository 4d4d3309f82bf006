"""Benchmarks of the speed and memory of image generation and of the inference server.

Each module is a separate script. Read `generate.py` first: it times the generation of one image. VAR is the
next-scale model of arXiv 2404.02905, whose published code serves as a baseline.
"""
