"""Datasets for recipes, tutorials and benchmarks."""
