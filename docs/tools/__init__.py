"""Generates the reference (`make reference`) and builds the site (`make docs`)."""
