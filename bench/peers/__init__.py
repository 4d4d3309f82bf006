"""Other tools that benchmarks compare with."""
