"""Decode, resize and encode images, and convert them to tensors. Only `tensors.py` imports torch."""
