"""Build and measure the base model and the small decoder. See docs/results/unified-base.md.

`write_data.py` computes the training data. The model is trained in *rounds*, each of which continues the
previous round's model (`train.py`). `trials.py` compares sizes and mixtures, and `evaluate.py` measures any
round's model.
"""
