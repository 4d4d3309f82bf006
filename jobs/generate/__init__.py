"""Generate with the models of a home, and store the results. `model/inference/` does the generating.

`generator.py` loads a finished training for an evaluation or for GRPO. `serve/` offers a model over HTTP, and
`replay/` generates training data for fine-tuning.
"""
