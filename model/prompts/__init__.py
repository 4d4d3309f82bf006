"""Lay out documents and prompts as sequences, in the same way for training and for generation.

Read `sequences.py` first.
"""
