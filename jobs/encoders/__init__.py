"""Encoders of images and text, our own or published ones, ready for use."""
