"""Wrappers for the tools and models that the benchmarks compare, called *peers*.

`timed_training.py` defines the base class of the models. The tools run in environments of their own.
"""
