"""This package declares the trainings of the transformer: the stages, their replay data, and GRPO."""
