"""Generate images and text with a trained model."""
