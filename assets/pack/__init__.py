"""This package declares the packs and the data card of each training stage."""
