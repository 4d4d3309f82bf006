"""Turn documents into a sequence, with its positions, mask, targets and cost. Read `layout.py` first."""
