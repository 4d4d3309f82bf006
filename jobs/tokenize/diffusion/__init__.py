"""Train, run and evaluate the optional diffusion decoder (paper 2.3 and 3.3).

The diffusion decoder can replace the image tokenizer's decoder. It turns an image's codes and its caption
into a sharper image, optionally at twice the width and height. Read `decoder.py` first, then `backbones.py`.
`train.py` and `assess.py` are the training and evaluation jobs.

The *backbone* is the underlying diffusion model: a small UNet, a Stable Diffusion UNet, or FLUX. The
*condition* is the projection of the codes' features that the backbone receives next to its noisy latents. To
*refine* is to decode with this decoder.
"""
