"""Benchmarks of whole runs: the demo, and the rates and the accuracy of `nextscale plan`."""
