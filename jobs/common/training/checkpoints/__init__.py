"""Save, find and load the checkpoints of a training.

`manager.py` chooses the checkpoint to resume from. `writing.py` stores a checkpoint and decides which old
ones to remove, and `reading.py` verifies and opens a checkpoint.
"""
