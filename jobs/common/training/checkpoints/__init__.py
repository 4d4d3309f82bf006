"""Save, find and load the checkpoints of a training. Read `manager.py` first."""
