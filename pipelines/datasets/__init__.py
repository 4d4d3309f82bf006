"""Curated data for other tools: exports, and pipelines of `webdataset`."""
