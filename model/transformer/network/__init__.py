"""Implement the modules of the transformer: the decoder, its attention kernels, and the inputs for images."""
