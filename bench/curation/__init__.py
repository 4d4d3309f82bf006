"""Benchmarks of the speed and accuracy of curation. Each module is a separate script."""
