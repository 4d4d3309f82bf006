"""Inspect the GPUs, memory and network of the machines that run jobs. Read `machines.py` first."""
