"""Measure a stage's loss on data that it does not train on, and warn if the model gets worse."""
