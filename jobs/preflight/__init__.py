"""Check the models that some jobs will load, before the first of them runs."""
