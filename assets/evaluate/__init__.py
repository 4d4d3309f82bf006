"""This package declares the samples, metrics and benchmarks of trained models."""
