"""Samples of the model that a recipe starts from, mixed into its training against forgetting."""
