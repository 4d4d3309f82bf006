"""Benchmarks; README.md is their index."""
