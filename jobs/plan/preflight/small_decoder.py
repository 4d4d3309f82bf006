"""Check that a recipe's small decoder decodes the latents of its image tokenizer, before any job runs."""

from __future__ import annotations

from nextscale.jobs.common.models.small_decoder import blame_small_decoder, find_small_decoder
from nextscale.jobs.tokenize.tokenizer.fit import blame_autoencoder
from nextscale.jobs.tokenize.tokenizer.pretrained import _blame_pretrained, _source, config_of
from nextscale.jobs.tokenize.tokenizer.pretrained_names import part_name
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer
from nextscale.model.meta_init import init_on_meta
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.autoencoder import load_networks
from nextscale.model.tokenizer.small_decoder_files import require_same_latents


def check_small_decoder(section: Tokenizer, reads_weights: bool) -> None:
    """Check the small decoder's shapes and, if `reads_weights`, also its weights and its latent space.

    Raises:
        UserError: the decoder is unusable, or does not match the tokenizer.
    """
    config = config_of(section)
    if (files := find_small_decoder(section.small_decoder, config)) and reads_weights:
        with blame_small_decoder():
            decoder = files.load()
            if not files.is_distilled_from(config):
                require_same_latents(decoder, _load_autoencoder(section))


def _load_autoencoder(section: Tokenizer) -> ImageTokenizer:
    """Load the tokenizer's encoder and decoder. Its codebook may not have been fitted yet."""
    if section.pretrained:
        with _blame_pretrained(), _source(part_name(section.pretrained, "joint"), "joint") as folder:
            return ImageTokenizer.from_pretrained(folder)
    assert section.autoencoder is not None
    config = config_of(section)
    with init_on_meta():
        tokenizer = ImageTokenizer(config)
    with blame_autoencoder():
        load_networks(tokenizer, section.autoencoder)
    return tokenizer.eval()
