"""Build and measure the base model and the small decoder. See docs/results/unified-base.md.

The model is trained in *rounds*. A round computes new data from the same photos (`write_data.py`), and
continues the previous round's model on that data (`train.py`). `evaluate.py` measures any round's model.
"""
