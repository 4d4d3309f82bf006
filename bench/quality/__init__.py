"""Benchmarks of what trained models can do. A *judge* is a pretrained encoder, such as SigLIP."""
