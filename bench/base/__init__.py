"""Build and measure the base model and the small decoder. bench/README.md describes their data.

`write_data.py` computes the training data. The model is trained in *rounds*, each of which continues the
previous round's model (`train.py`). `evaluate.py` measures any round's model.
"""
