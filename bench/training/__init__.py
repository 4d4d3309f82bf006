"""Benchmarks of a training step's speed, and of its precision in fp16."""
