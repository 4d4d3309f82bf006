"""Benchmarks of the speed and memory of the image tokenizer, token extraction and sequence packing.

Read `tokenizer.py`, `extract.py` and `pack.py` first, which follow the order of the pipeline. `memory.py` and
`pack_mix.py` are helpers, and the other modules are scripts. A *pack* is one training sequence that holds
several documents. *Pairs* are the (query, key) pairs that the attention mask allows, which determine the cost
of attention.
"""
