"""Benchmarks of the speed and memory of training.

Each module is a separate script. Read `train_step.py` first: it times one forward and backward pass.
`train.py` times whole training jobs, `loss.py` the loss alone, and `grpo.py` reinforcement learning.
`train_step_var.py` compares a step with the published code of VAR (arXiv 2404.02905). A *pack* is one
training sequence that holds several documents.
"""
