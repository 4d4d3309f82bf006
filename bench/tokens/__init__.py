"""Benchmarks of sequence packing. *Pairs* are the (query, key) pairs that the attention mask allows."""
