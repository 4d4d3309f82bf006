"""Decontamination: the score `builtin:benchmarks`, and the index of each benchmark that it searches."""
