"""Update the weights: `settings.py` lists the optimizers, and `engine.py` runs them for the transformer."""
